// Package rawio reads from and writes to sockets without notifying Go's scheduler.
//
// Before each system call, packages net and syscall prepare the scheduler to hand the processor to another thread, and reclaim it
// afterwards. That is needed for files, which can block, but wasted on non-blocking sockets. A door makes four system calls per
// request, and skipping this step saves a twentieth of the cost. The calls return immediately, with EAGAIN if necessary.
//
// NewListener accepts and closes connections in the same way, and defers the setup that package net does for every connection until
// it is needed (docs/adr/0049-connections-are-polled-only-when-they-block.md).
//
// This applies only to Linux. On other systems the package falls back to net and syscall, as it does for reads and writes under the
// race detector.
package rawio
