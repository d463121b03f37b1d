package fsm

import (
	"encoding/binary"
	"fmt"
)

// Libraries have many files with several versions each, so a file's versions are packed into one byte slice. Each is:
//
//	flags(1) revision(uvarint) [content(32) size(uvarint) changed(varint)] at(varint) by(bytes)
//	[fence(uvarint)] [was(uvarint)] disks(count, uvarints)
const (
	versionDeleted = 1 << iota
	versionExecutable
	versionFenced
	versionAgain
)

func packVersions(all []Version) []byte {
	var b []byte
	for i := range all {
		b = all[i].append(b)
	}
	return b
}

func (v *Version) append(b []byte) []byte {
	flags := byte(0)
	note := func(flag byte, set bool) {
		if set {
			flags |= flag
		}
	}
	note(versionDeleted, v.Deleted)
	note(versionExecutable, v.Executable)
	note(versionFenced, v.Fence != 0)
	note(versionAgain, v.Was != 0)
	b = binary.AppendUvarint(append(b, flags), v.Revision)
	if !v.Deleted {
		b = append(b, v.Content[:]...)
		b = binary.AppendUvarint(b, uint64(v.Size))
		b = binary.AppendVarint(b, int64(v.Changed))
	}
	b = binary.AppendVarint(b, int64(v.At))
	b = appendBytes(b, []byte(v.By))
	if v.Fence != 0 {
		b = binary.AppendUvarint(b, v.Fence)
	}
	if v.Was != 0 {
		b = binary.AppendUvarint(b, v.Was)
	}
	b = binary.AppendUvarint(b, uint64(len(v.Disks)))
	for _, d := range v.Disks {
		b = binary.AppendUvarint(b, d)
	}
	return b
}

func (r *reader) varint() int64 {
	v, n := binary.Varint(r.b)
	if n <= 0 {
		r.b, r.bad = nil, true
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *reader) version() (v Version) {
	flags := r.take(1)
	if len(flags) == 0 {
		return Version{}
	}
	v.Revision = r.uvarint()
	v.Deleted, v.Executable = flags[0]&versionDeleted != 0, flags[0]&versionExecutable != 0
	if !v.Deleted {
		copy(v.Content[:], r.take(len(v.Content)))
		v.Size, v.Changed = int64(r.uvarint()), Stamp(r.varint())
	}
	v.At, v.By = Stamp(r.varint()), string(r.bytes())
	if flags[0]&versionFenced != 0 {
		v.Fence = r.uvarint()
	}
	if flags[0]&versionAgain != 0 {
		v.Was = r.uvarint()
	}
	for n := r.uvarint(); n > 0 && !r.bad; n-- {
		v.Disks = append(v.Disks, r.uvarint())
	}
	return v
}

func unpackVersions(b []byte) []Version {
	r := reader{b: b}
	var out []Version
	for len(r.b) > 0 {
		out = append(out, r.version())
	}
	if r.bad {
		// cannot happen: this package packed them, and snapshots have a checksum
		panic(fmt.Sprintf("versions of a file are malformed: %x", b))
	}
	return out
}

// unpackFirst decodes only the first version.
func unpackFirst(b []byte) Version {
	r := reader{b: b}
	v := r.version()
	if r.bad || len(b) == 0 {
		panic(fmt.Sprintf("a version of a file is malformed: %x", b))
	}
	return v
}
