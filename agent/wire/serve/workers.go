package serve

import "sync"

// maxIdleWorkers bounds what rests: at 32 KiB a stack, four megabytes. Connections come in bursts, and a stack that has to grow
// anew is a fourteenth of what one costs.
const maxIdleWorkers = 128

// workers serve connections, one after the other, in goroutines that keep the stacks that a handshake and a first request have
// made them grow.
type workers struct {
	next chan *Conn
	stop <-chan struct{}

	mu   sync.Mutex
	idle int
}

// serve has c served, and returns at once.
func (w *workers) serve(c *Conn, running *sync.WaitGroup) {
	select {
	case w.next <- c:
	default:
		running.Go(func() { w.run(c) })
	}
}

func (w *workers) run(c *Conn) {
	for c != nil {
		c.run()
		if !w.rest(+1) {
			return
		}
		select {
		case c = <-w.next:
		case <-w.stop:
			c = nil
		}
		w.rest(-1)
	}
}

// rest counts who waits, and reports whether there is room for one more.
func (w *workers) rest(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.idle+n > maxIdleWorkers {
		return false
	}
	w.idle += n
	return true
}
