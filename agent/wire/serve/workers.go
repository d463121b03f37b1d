package serve

import "sync"

// maxIdleWorkers limits idle goroutines to 4 MiB of stacks, at 32 KiB each. Reuse pays off because connections arrive in bursts,
// and growing a new stack accounts for a fourteenth of a connection's cost.
const maxIdleWorkers = 128

// workers reuses goroutines for successive connections, so that they keep the stacks that they grew during a handshake and a first
// request.
type workers struct {
	next chan *Conn
	stop <-chan struct{}

	mu   sync.Mutex
	idle int
}

// serve hands c to an idle or new goroutine and returns at once.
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
		if !w.addIdle(+1) {
			return
		}
		select {
		case c = <-w.next:
		case <-w.stop:
			c = nil
		}
		w.addIdle(-1)
	}
}

// addIdle adds n to the number of idle workers. It returns false if that would exceed the limit.
func (w *workers) addIdle(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.idle+n > maxIdleWorkers {
		return false
	}
	w.idle += n
	return true
}
