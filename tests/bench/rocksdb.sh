#!/usr/bin/env bash
# Builds the RocksDB that comes with the crate `librocksdb-sys`, with the flags of that crate but with many sources in one
# unit (RocksDB's own `unity` build): minutes instead of more than half an hour. Prints nothing but errors.
#
#   ./rocksdb.sh DIR      makes DIR/librocksdb.a; then build with ROCKSDB_LIB_DIR=DIR ROCKSDB_STATIC=1
set -euo pipefail
dir=$(realpath -m "${1:?a directory for librocksdb.a}")
cd "$(dirname "${BASH_SOURCE[0]}")"
mkdir -p "$dir/units"

source_of() {
  cargo metadata --locked --format-version 1 --all-features --filter-platform x86_64-unknown-linux-gnu \
    | tr '{' '\n' | grep -o "\"manifest_path\":\"[^\"]*/$1-[^/\"]*/Cargo.toml\"" | head -1 | cut -d'"' -f4 | xargs dirname
}
rocksdb=$(source_of librocksdb-sys)
lz4=$(source_of lz4-sys)

flags=(
  -std=c++20 -O3 -march=haswell -fPIC -ffunction-sections -fdata-sections -include cstdint -w
  -I"$rocksdb" -I"$rocksdb/rocksdb" -I"$rocksdb/rocksdb/include" -I"$lz4/liblz4/lib" -I"$lz4/liblz4"
  -DNDEBUG -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
  -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
)

# Sixteen sources a unit.
rm -f "$dir"/units/*
grep -v '^util/build_version.cc$' "$rocksdb/rocksdb_lib_sources.txt" | sed '/^ *$/d; s/.*/#include "&"/' \
  | split -l 16 -d --additional-suffix=.cc - "$dir/units/unit"
cp "$rocksdb/build_version.cc" "$dir/units/"
printf '%s\n' "$dir"/units/*.cc | xargs -P "$(nproc)" -I{} "${CXX:-c++}" "${flags[@]}" -c {} -o {}.o
rm -f "$dir/librocksdb.a"
ar crs "$dir/librocksdb.a" "$dir"/units/*.o
