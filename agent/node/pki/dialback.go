package pki

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/ushercluster/usher/transport"
)

// DialBack listens on the cluster port while this machine is joining. The admitting node dials the advertised address and checks
// the response, which immediately reveals an address that is unreachable or belongs to another machine.
type DialBack struct {
	ln    net.Listener
	Nonce []byte
	wg    sync.WaitGroup
}

const dialBackTimeout = 2 * time.Second

// AnswerDialBack listens on bind and responds to dial-back checks until Close is called.
func AnswerDialBack(ctx context.Context, nw transport.Network, bind string) (*DialBack, error) {
	d := &DialBack{Nonce: make([]byte, 16)}
	if _, err := rand.Read(d.Nonce); err != nil {
		return nil, err
	}
	var err error
	if d.ln, err = nw.Listen(ctx, "tcp", bind); err != nil {
		return nil, err
	}
	d.wg.Go(func() {
		for {
			c, err := d.ln.Accept()
			if err != nil {
				return
			}
			_ = c.SetDeadline(time.Now().Add(dialBackTimeout))
			_, _ = io.WriteString(c, dialBackProof(d.Nonce)) // the dialing node reports any failure
			c.Close()
		}
	})
	return d, nil
}

// Addr returns the listener's address.
func (d *DialBack) Addr() string { return d.ln.Addr().String() }

// Close releases the port, so that the agent can bind it.
func (d *DialBack) Close() error {
	err := d.ln.Close()
	d.wg.Wait()
	return err
}

func dialBackProof(nonce []byte) string {
	sum := sha256.Sum256(append([]byte("usher dial-back\n"), nonce...))
	return hex.EncodeToString(sum[:]) + "\n"
}

// CheckDialBack dials a joining machine's advertised address and checks that the listener there knows nonce.
func CheckDialBack(ctx context.Context, nw transport.Network, addr string, nonce []byte) error {
	ctx, cancel := context.WithTimeout(ctx, dialBackTimeout)
	defer cancel()
	c, err := nw.DialContext(ctx, "tcp", addr)
	if err != nil {
		return fmt.Errorf("dialing back %s failed: %w", addr, err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(dialBackTimeout))
	want := dialBackProof(nonce)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c, got); err != nil || string(got) != want {
		return fmt.Errorf("dialing back %s reached another machine or service", addr)
	}
	return nil
}
