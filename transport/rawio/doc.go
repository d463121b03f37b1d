// Package rawio reads from and writes to sockets without telling Go's scheduler.
//
// Before each call of the system, net and syscall make the scheduler ready to give the
// processor to another thread, and claim it back after it: right for a file that may block, and
// in vain for a socket that never does. A door calls the system four times for a request, and
// saves a twentieth of what that costs. The calls return at once, with EAGAIN if need be.
//
// NewListener accepts and closes in that way, too, and spares a connection what net does for
// each, whether it is needed or not (docs/adr/0049-a-connection-is-polled-once-it-waits.md).
//
// That is so on Linux. Elsewhere this package does what net and syscall do; for reading and
// writing also where the race detector has to see them.
package rawio
