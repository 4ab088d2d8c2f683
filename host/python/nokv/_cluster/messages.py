"""The message classes of kv.proto. They have a pool of their own, so a program may also generate the same file."""

from importlib import resources

from google.protobuf import descriptor_pool, message_factory

_pool = descriptor_pool.DescriptorPool()
_file = _pool.AddSerializedFile(resources.files("nokv._cluster").joinpath("kv.binpb").read_bytes())
globals().update({name: message_factory.GetMessageClass(kind) for name, kind in _file.message_types_by_name.items()})
