package transport

import (
	"bytes"
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/hex"
	mathrand "math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	promtest "github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	ada peer.ID = "aaaaaaaaaaaaaaaa"
	ben peer.ID = "bbbbbbbbbbbbbbbb"
	eve peer.ID = "eeeeeeeeeeeeeeee"
)

// udpWorld is a network whose datagrams are recorded.
type udpWorld struct {
	t    *testing.T
	net  *memnet.Net
	keys map[peer.ID]*ecdh.PrivateKey

	mu       sync.Mutex
	removed  peer.ID
	wire     []memnet.Datagram
	received []string
}

func inUDPWorld(t *testing.T, fn func(w *udpWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &udpWorld{t: t, net: memnet.New(), keys: map[peer.ID]*ecdh.PrivateKey{}}
		for _, id := range []peer.ID{ada, ben, eve} {
			var err error
			w.keys[id], err = ecdh.X25519().GenerateKey(rand.Reader)
			testkit.OK(t, err)
		}
		w.net.SetDatagramFilter(func(d memnet.Datagram) (bool, time.Duration) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.wire = append(w.wire, d)
			return true, 0
		})
		fn(w)
	})
}

// start serves a node's datagrams until stop is called or the test ends.
func (w *udpWorld) start(host Network, id peer.ID, boot uint64, cluster string) (d *Datagrams, stop func()) {
	p, err := Open(w.t.Context(), Config{Network: host, Addr: ":14747", Log: zerolog.Nop()})
	testkit.OK(w.t, err)
	d = p.Datagrams(DatagramConfig{
		Self: id, Boot: boot, Cluster: cluster,
		KeyOf: func(id peer.ID) []byte {
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.keys[id] == nil || id == w.removed {
				return nil
			}
			return w.keys[id].PublicKey().Bytes()
		},
		Agree: func(public []byte) ([]byte, error) {
			theirs, _ := ecdh.X25519().NewPublicKey(public)
			return w.keys[id].ECDH(theirs)
		},
	})

	serve, err := d.Listen(w.t.Context(), func(from peer.ID, _ uint64, payload []byte) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.received = append(w.received, string(from[:1])+":"+string(payload))
	})
	testkit.OK(w.t, err)

	ctx, cancel := context.WithCancel(w.t.Context())
	var serving sync.WaitGroup
	serving.Go(func() { serve(ctx) })
	stop = func() { cancel(); serving.Wait(); _ = p.Close() }
	w.t.Cleanup(stop)
	return d, stop
}

// settle returns what has been received and sent since the last call.
func (w *udpWorld) settle() (received []string, wire []memnet.Datagram) {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	received, wire = w.received, w.wire
	w.received, w.wire = nil, nil
	return received, wire
}

func TestDatagramsArriveEncryptedAndFromAnotherPort(t *testing.T) {
	inUDPWorld(t, func(w *udpWorld) {
		a, _ := w.start(w.net.Host("a", "10.0.0.1"), ada, 1, "c")
		w.start(w.net.Host("b", "10.0.0.2"), ben, 5, "c")

		largest := bytes.Repeat([]byte("secret"), MaxPayload)[:MaxPayload]
		a.Send(ben, 5, "10.0.0.2:14747", largest)
		a.Send(ben, 5, "10.0.0.2:14747", append(largest, 'x'))
		received, wire := w.settle()
		if !slices.Equal(received, []string{"a:" + string(largest)}) {
			t.Fatalf("%d payloads arrived, want only the one that fits", len(received))
		}
		if d := wire[0]; len(d.Data) != maxDatagram || bytes.Contains(d.Data, []byte("secret")) || d.Source.Port() == 14747 {
			t.Errorf("the datagram has %d bytes and comes from %s, want %d encrypted ones from another port", len(d.Data), d.Source, maxDatagram)
		}
	})
}

type hangingNames struct {
	*memnet.Host
	until time.Time
}

func (h hangingNames) LookupHost(ctx context.Context, host string) ([]string, error) {
	time.Sleep(time.Until(h.until))
	return h.Host.LookupHost(ctx, host)
}

func TestSlowNameServerDelaysNoOtherDatagram(t *testing.T) {
	inUDPWorld(t, func(w *udpWorld) {
		a, _ := w.start(hangingNames{w.net.Host("a", "10.0.0.1"), time.Now().Add(time.Second)}, ada, 1, "c")
		w.start(w.net.Host("b", "10.0.0.2"), ben, 1, "c")
		w.start(w.net.Host("e", "10.0.0.3"), eve, 1, "c")

		a.Send(ben, 1, "b:14747", []byte("lost"))
		a.Send(eve, 1, "10.0.0.3:14747", []byte("at once"))
		first, _ := w.settle()
		time.Sleep(2 * time.Second)
		a.Send(ben, 1, "b:14747", []byte("by name"))
		second, _ := w.settle()
		if !slices.Equal(first, []string{"a:at once"}) || !slices.Equal(second, []string{"a:by name"}) {
			t.Errorf("%q arrived during the lookup and %q after it, want one datagram each", first, second)
		}
	})
}

func TestStrangersGetNothing(t *testing.T) {
	type scene struct {
		*udpWorld
		b       *Datagrams
		restart func(boot uint64, cluster string)
		fresh   []byte // from ada to ben, and not yet delivered
		seen    []byte // likewise, but delivered
	}
	edit := func(at int, with string) func(*scene) []byte {
		return func(s *scene) []byte { copy(s.fresh[at:], with); return s.fresh }
	}

	for name, c := range map[string]struct {
		make func(*scene) []byte
		want string
	}{
		"authentic":                {func(s *scene) []byte { return s.fresh }, datagramReceived},
		"replayed":                 {func(s *scene) []byte { return s.seen }, datagramReplayed},
		"empty":                    {func(*scene) []byte { return nil }, datagramMalformed},
		"without its tag":          {func(s *scene) []byte { return s.fresh[:minDatagram-1] }, datagramMalformed},
		"truncated":                {func(s *scene) []byte { return s.fresh[:len(s.fresh)-1] }, datagramInvalid},
		"too long":                 {func(s *scene) []byte { return append(s.fresh, make([]byte, maxDatagram)...) }, datagramMalformed},
		"another version":          {edit(0, "\x02"), datagramMalformed},
		"in another's name":        {edit(1, string(eve)), datagramInvalid},
		"in the own name":          {edit(1, string(ben)), datagramStranger},
		"from an unknown ID":       {edit(1, "zzzz"), datagramStranger},
		"altered":                  {func(s *scene) []byte { s.fresh[nonceEnd+stampSize] ^= 1; return s.fresh }, datagramInvalid},
		"replayed after a restart": {func(s *scene) []byte { s.restart(2, "c"); return s.seen }, datagramInvalid},
		"from another cluster":     {func(s *scene) []byte { s.restart(1, "other"); return s.fresh }, datagramInvalid},
		"from a removed node": {func(s *scene) []byte {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.removed = ada
			return s.fresh
		}, datagramStranger},
		"from another network": {func(s *scene) []byte {
			s.b.port.Allow([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")})
			return s.fresh
		}, datagramNetwork},
		"reflected": {func(s *scene) []byte {
			s.b.Send(ada, 1, "10.9.0.9:14747", []byte("x"))
			_, wire := s.settle()
			own := bytes.Clone(wire[0].Data)
			copy(own[1:], ada)
			return own
		}, datagramInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			inUDPWorld(t, func(w *udpWorld) {
				outside, hostB := w.net.Host("outside", "10.9.0.9"), w.net.Host("b", "10.0.0.2")
				a, _ := w.start(w.net.Host("a", "10.0.0.1"), ada, 1, "c")
				b, stopB := w.start(hostB, ben, 1, "c")
				s := &scene{udpWorld: w, b: b}
				s.restart = func(boot uint64, cluster string) { stopB(); s.b, _ = w.start(hostB, ben, boot, cluster) }

				a.Send(ben, 1, "10.0.0.2:14747", []byte("seen"))
				a.Send(ben, 1, "10.9.0.9:14747", []byte("fresh"))
				_, wire := w.settle()
				s.seen, s.fresh = wire[0].Data, bytes.Clone(wire[1].Data)

				datagram := c.make(s)
				counter := s.b.port.metrics.datagrams.WithLabelValues(c.want)
				before := promtest.ToFloat64(counter)
				socket, err := outside.ListenPacket(t.Context(), ":0")
				testkit.OK(t, err)
				_, err = socket.WriteTo(datagram, net.UDPAddrFromAddrPort(netip.MustParseAddrPort("10.0.0.2:14747")))
				testkit.OK(t, err)

				received, wire := w.settle()
				if (len(received) > 0) != (c.want == datagramReceived) || len(wire) != 1 || promtest.ToFloat64(counter) != before+1 {
					t.Errorf("%q was received, and %d responses were sent; want none, and a count as %s", received, len(wire)-1, c.want)
				}
			})
		})
	}
}

func TestReplayWindowAcceptsEachStampAtMostOnce(t *testing.T) {
	for seed := range uint64(50) {
		rng := mathrand.New(mathrand.NewPCG(seed, 1))
		var w replayWindow
		newest, accepted := stamp{boot: 1}, map[stamp]bool{}

		for range 2000 {
			at := stamp{newest.boot, uint64(max(1, int(newest.counter)+rng.IntN(160)-90))}
			if rng.IntN(100) == 0 {
				at = stamp{newest.boot + uint64(rng.IntN(3)) - 1, uint64(1 + rng.IntN(50))}
			}

			isNewer := at.boot > newest.boot || at.boot == newest.boot && at.counter > newest.counter
			inWindow := at.boot == newest.boot && newest.counter-at.counter < 64
			want := isNewer || inWindow && !accepted[at]
			if got := w.accept(at); got != want {
				t.Fatalf("seed %d: accept(%v) after %v = %t, want %t", seed, at, newest, got, want)
			}

			accepted[at] = accepted[at] || want
			if isNewer {
				newest = at
			}
		}
	}
}

// recordedDatagram carries "hello" from boot 3 of ada to boot 5 of ben, whose shared secret is 32 zero bytes.
const recordedDatagram = "0161616161616161616161616161616161776653b9d930322cfd23d6aace02e061e7b41754d579e3d1" +
	"da4d671e5ba642b8d5ff69a3c69f850a76acd0ae5bcf283f2f38c57ab08219fd5f4451d7fd"

func TestDatagramFormatDoesNotChange(t *testing.T) {
	key, err := datagramCipher(make([]byte, 32), "c", ada, ben)
	testkit.OK(t, err)
	datagram, _ := hex.DecodeString(recordedDatagram)

	from, ok := senderOf(datagram)
	if !ok || from != ada {
		t.Fatalf("the sender is %q, want ada; a new datagram is %x", from, sealDatagram(key, ada, stamp{3, 9}, 5, []byte("hello")))
	}
	if at, payload, _ := openDatagram(key, datagram, 5); at != (stamp{3, 9}) || string(payload) != "hello" {
		t.Errorf("the datagram opens as %v %q, want {3 9} and hello", at, payload)
	}
}

func FuzzOpenDatagram(f *testing.F) {
	key, err := datagramCipher(make([]byte, 32), "c", ada, ben)
	testkit.OK(f, err)
	authentic, _ := hex.DecodeString(recordedDatagram)
	f.Add(authentic)
	f.Add(authentic[:minDatagram])

	f.Fuzz(func(t *testing.T, datagram []byte) {
		if _, wellFormed := senderOf(datagram); wellFormed {
			if _, _, opens := openDatagram(key, datagram, 5); opens != bytes.Equal(datagram, authentic) {
				t.Errorf("openDatagram(%x) = %t, want only the authentic datagram to open", datagram, opens)
			}
		}

		// The same bytes are also a payload.
		payload := datagram[:min(len(datagram), MaxPayload)]
		sealed := sealDatagram(key, ada, stamp{1, 2}, 5, payload)
		if _, got, ok := openDatagram(key, sealed, 5); !ok || !bytes.Equal(got, payload) {
			t.Errorf("the payload %x opens as %x, want it unchanged", payload, got)
		}
	})
}
