// Package output stores the end of each run's output on the node that executed the run. Each run has one file, named after its
// fencing token:
//
//	header   total number of bytes written, as a line of text   21 bytes
//	data     the most recent bytes, in a ring buffer            at most 80 KiB
//
// Byte n of the output is at offset n modulo 80 KiB in the ring. A write adds at most 16 KiB before it updates the header, so it
// never overwrites the last 64 KiB that the previous header covers. Those bytes therefore stay readable if the process is killed at
// any point. Files are not synced, so the end may be missing after a power failure.
package output
