//go:build unix

package supervise

import (
	"syscall"
	"time"
)

func outputDecoder() func([]byte) []byte { return nil }

// maxPipeBytes is the most that a pipe can hold: see pipe-max-size in pipe(7).
const maxPipeBytes = 1 << 20

// drain copies what is left in the pipe, and closes it. It does not wait for a process that still holds the pipe, and it
// uses no timer, which would drop output on a stalled machine.
func (p *outputPipe) drain() {
	defer p.from.Close()
	_ = p.from.SetReadDeadline(time.Unix(1, 0)) // A deadline in the past stops the goroutine that copies the output.
	<-p.over
	raw, err := p.from.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		buf := make([]byte, 32<<10)
		for left := maxPipeBytes; left > 0; {
			n, _ := syscall.Read(int(fd), buf) // The pipe is non-blocking, so this returns at once if it is empty.
			if n <= 0 {
				return
			}
			_, _ = p.Write(buf[:n])
			left -= n
		}
	})
}
