/* QEMU's board mps2-an386, with enough stack for the stores that have no heap. */
MEMORY
{
  FLASH : ORIGIN = 0x00000000, LENGTH = 1M
  STACK : ORIGIN = 0x20000000, LENGTH = 128K
  RAM   : ORIGIN = ORIGIN(STACK) + LENGTH(STACK), LENGTH = 128K
}

_stack_start = ORIGIN(STACK) + LENGTH(STACK);
_stack_end = ORIGIN(STACK);
_heap_end = ORIGIN(RAM) + LENGTH(RAM);
