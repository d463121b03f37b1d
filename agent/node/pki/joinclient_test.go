package pki

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

func TestJoinReturnsAnIdentityThatCanBeSaved(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		c.serve(l.ctx, l.server, &l.wg)
		cfg := l.config(c.token, "alpha")
		n, a, err := Join(l.ctx, cfg)
		testkit.OK(t, err)
		want := transport.Identity{Cluster: testCluster, Class: peer.ClassServer, ID: cfg.Pending.ID}
		if n.Identity != want || n.ClusterName != "paris" || a.ClusterName != "renamed" {
			t.Errorf("Join returned node %v of %q and the cluster name %q, want %v of paris, and renamed",
				n, n.ClusterName, a.ClusterName, want)
		}
		if diff := cmp.Diff([]string{"mind the gap"}, a.Warnings); diff != "" {
			t.Errorf("warnings (-want +got):\n%s", diff)
		}
		r := c.seen[0]
		if r.Name != "node-b" || r.Boot != 1 || !bytes.Equal(r.SealKey, cfg.Pending.SealKey.Public()) || !r.Time.Equal(time.Now()) {
			t.Errorf("the cluster got the request %v at %s, want node-b's boot count and seal key at the current time", r, r.Time)
		}
		testkit.OK(t, l.dir.Save(n))
		if back, err := l.dir.Load(); err != nil || !sameNode(n, back) {
			t.Errorf("Load = %v, want the joined node", err)
		}
	})
}

// The cluster admits a machine, but its response is lost. The machine joins again, as it would after a restart. It must send the same
// key and ID, so that the token counts only one machine.
func TestJoinAfterALostResponseReusesItsKey(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		c.serve(l.ctx, l.server, &l.wg)
		cfg := l.config(c.token, "alpha")
		whole := cfg.Dial
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := whole(ctx, addr)
			return &deafConn{Conn: conn, until: func() bool { return c.requests() > 0 }}, err
		}
		ctx, cancel := context.WithTimeout(l.ctx, 500*time.Millisecond) // The timeout ends this Join before it retries.
		defer cancel()
		if _, _, err := Join(ctx, cfg); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("first Join = %v, want DeadlineExceeded", err)
		}
		if c.requests() != 1 {
			t.Fatalf("%d requests arrived, want 1", c.requests())
		}
		n, _, err := Join(l.ctx, l.config(c.token, "alpha"))
		testkit.OK(t, err)
		if len(c.keys) != 1 || c.requests() != 2 {
			t.Errorf("%d requests arrived with %d keys, want 2 with one key, so that the token counts one machine",
				c.requests(), len(c.keys))
		}
		if n.Identity.ID != cfg.Pending.ID {
			t.Errorf("the node joined as %s, want its first ID %s", n.Identity.ID, cfg.Pending.ID)
		}
	})
}

func (c *fakeCluster) requests() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.seen)
}

// deafConn fails on the first read after until is true.
type deafConn struct {
	net.Conn
	until func() bool
}

func (d *deafConn) Read(p []byte) (int, error) {
	n, err := d.Conn.Read(p)
	if d.until() {
		return 0, io.EOF
	}
	return n, err
}

func TestJoinDoesNotRetryPermanentRefusals(t *testing.T) {
	for _, code := range []JoinCode{
		JoinWrongCluster, JoinBadToken, JoinExpired, JoinUsedUp, JoinRevoked, JoinNameTaken, JoinClockSkew,
		JoinUpgrade, JoinBadRequest, JoinRemoved, "of_the_future",
	} {
		t.Run(string(code), func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				c := newFakeCluster(t, testCluster, "paris")
				c.refuse = []*JoinError{{Code: code, Message: "no", Next: "do something"}}
				c.serve(l.ctx, l.server, &l.wg)
				_, _, err := Join(l.ctx, l.config(c.token, "alpha"))
				refused, ok := errors.AsType[*JoinError](err)
				if !ok || refused.Code != code || !strings.Contains(err.Error(), "no: do something") {
					t.Errorf("Join = %v, want a JoinError %s with its message and advice", err, code)
				}
			})
		})
	}
}

func TestJoinRetriesTemporaryFailures(t *testing.T) {
	passing := map[string]func(l *joinTest, c *fakeCluster){
		"refused": func(l *joinTest, c *fakeCluster) {
			l.wg.Go(func() {
				time.Sleep(time.Minute)
				c.serve(l.ctx, l.server, &l.wg)
			})
		},
		"black hole": func(l *joinTest, c *fakeCluster) {
			c.serve(l.ctx, l.server, &l.wg)
			l.net.Cut(l.server, l.joiner)
			l.wg.Go(func() {
				time.Sleep(time.Minute)
				l.net.HealAll()
			})
		},
		"no quorum, then an error inside": func(l *joinTest, c *fakeCluster) {
			c.refuse = []*JoinError{{Code: JoinNoQuorum, Message: "no leader"}, {Code: JoinInternal, Message: "disk"}}
			c.serve(l.ctx, l.server, &l.wg)
		},
		"not TLS": func(l *joinTest, c *fakeCluster) {
			impostor(l, func(conn net.Conn) { _, _ = conn.Write([]byte("220 mail.example ESMTP\r\n")) }, c)
		},
		"TLS without our protocol": func(l *joinTest, c *fakeCluster) {
			impostor(l, func(conn net.Conn) {
				_ = tls.Server(conn, port(c.node.Chain, c.node, "h2")).Handshake()
			}, c)
		},
		"closes": func(l *joinTest, c *fakeCluster) { impostor(l, func(net.Conn) {}, c) },
		"closes after the request": func(l *joinTest, c *fakeCluster) {
			impostor(l, func(conn net.Conn) {
				var r JoinRequest
				_ = readFrame(tls.Server(conn, port(c.node.Chain, c.node, string(transport.ProtoJoin))), &r)
			}, c)
		},
		"never answers": func(l *joinTest, c *fakeCluster) {
			impostor(l, func(conn net.Conn) {
				_, _ = io.Copy(io.Discard, tls.Server(conn, port(c.node.Chain, c.node, string(transport.ProtoJoin))))
			}, c)
		},
	}
	for name, arrange := range passing {
		t.Run(name, func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				c := newFakeCluster(t, testCluster, "paris")
				cfg := l.config(c.token, "alpha")
				arrange(l, c)
				_, _, err := Join(l.ctx, cfg)
				testkit.OK(t, err)
				if len(l.progress) == 0 || !strings.Contains(l.progress[0], "10.0.0.1:14747: ") {
					t.Errorf("the progress messages are %q, want the first to name the address", l.progress)
				}
				failures := slices.DeleteFunc(l.progress, func(s string) bool { return strings.HasPrefix(s, "not joined yet") })
				slices.Sort(failures)
				if once := slices.Compact(slices.Clone(failures)); len(once) != len(failures) {
					t.Errorf("the reported failures are %q, want each only once", failures)
				}
			})
		})
	}
}

// One of two nodes is down, and the other changes its address during the join.
func TestJoinTriesEveryAddressAndResolvesAgain(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		gamma := l.net.Host("gamma", "10.0.0.3")
		cfg := l.config(c.token, "nowhere", "10.0.0.9", "gamma:14747")
		l.wg.Go(func() {
			time.Sleep(20 * time.Second)
			gamma.SetIP("10.0.0.33")
			c.serve(l.ctx, gamma, &l.wg)
		})
		_, _, err := Join(l.ctx, cfg)
		testkit.OK(t, err)
		all := strings.Join(l.progress, "\n")
		for _, want := range []string{"nowhere:14747: look up nowhere", "10.0.0.9:14747: ", "10.0.0.3:14747: ", "trying again in"} {
			if !strings.Contains(all, want) {
				t.Errorf("the progress messages lack %q:\n%s", want, all)
			}
		}
	})
}

func TestJoinReturnsLastFailureWhenItsContextExpires(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		ctx, cancel := context.WithTimeout(l.ctx, time.Minute)
		defer cancel()
		start := time.Now()
		_, _, err := Join(ctx, l.config(c.token, "alpha", "beta"))
		if took := time.Since(start); took != time.Minute {
			t.Errorf("Join took %s, want 1m", took)
		}
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(fmt.Sprint(err), "10.0.0.1:14747: ") {
			t.Errorf("Join = %v, want DeadlineExceeded with the last failure", err)
		}
	})
}

func TestJoinRejectsAnIncompleteConfiguration(t *testing.T) {
	j, _ := testTokens(t)
	p := testPending(t, testID)
	p.TokenID = j.ID()
	good := JoinConfig{Addrs: []string{"alpha"}, Token: j, Pending: p, Request: goldenRequest(t)}
	for name, change := range map[string]func(*JoinConfig){
		"no address":        func(c *JoinConfig) { c.Addrs = nil },
		"malformed address": func(c *JoinConfig) { c.Addrs = []string{"alpha", "a:b:c"} },
		"no token":          func(c *JoinConfig) { c.Token = JoinToken{} },
		"no keys":           func(c *JoinConfig) { c.Pending = Pending{} },
		"another token":     func(c *JoinConfig) { c.Pending.TokenID = "zzzzzzzz" },
		"malformed name":    func(c *JoinConfig) { c.Request.Name = "Node B" },
		"no advertise":      func(c *JoinConfig) { c.Request.Advertise = "" },
	} {
		cfg := good
		change(&cfg)
		if _, _, err := Join(t.Context(), cfg); err == nil {
			t.Errorf("%s: Join succeeded, want an error", name)
		}
	}
	if _, err := newJoiner(good); err != nil {
		t.Errorf("newJoiner with a valid configuration: %v", err)
	}
}

func TestJoinTargetIsValidatedAndGetsTheDefaultPort(t *testing.T) {
	for addr, want := range map[string]string{
		"alpha":               "alpha:14747",
		"alpha:99":            "alpha:99",
		"10.0.0.1":            "10.0.0.1:14747",
		"10.0.0.1:99":         "10.0.0.1:99",
		"::1":                 "[::1]:14747",
		"[::1]":               "[::1]:14747",
		"[2001:db8::1]:99":    "[2001:db8::1]:99",
		"":                    "",
		":99":                 "",
		"alpha:":              "",
		"alpha:0":             "",
		"a:b:c":               "",
		"https://alpha:14747": "",
		"alpha/x":             "",
		"0.0.0.0":             "",
		"a b":                 "",
	} {
		got, err := parseTarget(addr)
		if want == "" && err == nil || want != "" && (err != nil || got.String() != want) {
			t.Errorf("parseTarget(%q) = %s, %v, want %q", addr, got, err, want)
		}
	}
}

func TestJoinBackoffDoublesUpToItsLimit(t *testing.T) {
	for round, most := range []time.Duration{1, 2, 4, 8, 15, 15, 15} {
		most *= time.Second
		if low, high := joinBackoff(round, 0), joinBackoff(round, uint64(most/2)); low != most/2 || high != most {
			t.Errorf("round %d: %s to %s, want half of %s to all of it", round, low, high, most)
		}
	}
	if d := joinBackoff(1000, 1<<63); d < maxJoinBackoff/2 || d > maxJoinBackoff {
		t.Errorf("joinBackoff(1000) = %s, want between half of %s and all of it", d, maxJoinBackoff)
	}
}

// The secret is sent only to a node whose certificate was issued by the token's CA.
func TestSecretIsNotSentToOtherClusters(t *testing.T) {
	cases := []struct {
		name string
		with func(ours, theirs *fakeCluster) (chain [][]byte, node Node)
	}{
		{"another cluster", func(_, theirs *fakeCluster) ([][]byte, Node) { return theirs.node.Chain, theirs.node }},
		{"same UUID, another CA", func(ours, _ *fakeCluster) ([][]byte, Node) {
			forged := newFakeCluster(ours.t, testCluster, "paris")
			return forged.node.Chain, forged.node
		}},
		{"our CA behind a foreign leaf", func(ours, theirs *fakeCluster) ([][]byte, Node) {
			return [][]byte{theirs.node.Chain[0], ours.ca.CertDER()}, theirs.node
		}},
		{"our CA alone", func(ours, _ *fakeCluster) ([][]byte, Node) {
			return [][]byte{ours.ca.CertDER()}, Node{Key: ours.ca.key}
		}},
		{"no CA", func(ours, _ *fakeCluster) ([][]byte, Node) { return ours.node.Chain[:1], ours.node }},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				ours, theirs := newFakeCluster(t, testCluster, "paris"), newFakeCluster(t, otherCluster, "rome")
				chain, node := c.with(ours, theirs)
				got, err := joinAgainst(l, ours, port(chain, node, string(transport.ProtoJoin)))
				if !errors.Is(err, ErrOtherCluster) || errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Join = %v, want ErrOtherCluster before the deadline", err)
				}
				if got > 0 {
					t.Errorf("%d bytes were sent, want 0", got)
				}
			})
		})
	}
}

// joinAgainst tries to join with our token at a TLS server that uses cfg for one connection. It returns how many bytes of
// application data the joiner sent.
func joinAgainst(l *joinTest, ours *fakeCluster, cfg *tls.Config) (sent int64, err error) {
	impostor(l, func(conn net.Conn) {
		sent, _ = io.Copy(io.Discard, tls.Server(conn, cfg))
	}, nil)
	ctx, cancel := context.WithTimeout(l.ctx, 500*time.Millisecond)
	defer cancel()
	_, _, err = Join(ctx, l.config(ours.token, "alpha"))
	l.wg.Wait()
	return sent, err
}

func TestContainsSecretFindsEveryEncoding(t *testing.T) {
	r := goldenRequest(t)
	var frame bytes.Buffer
	for i := range r.Secret {
		r.Secret[i] = byte(200 + i*i)
	}
	for _, name := range []string{"", "n", "no"} { // shifts the offset of the secret
		frame.Reset()
		testkit.OK(t, writeFrame(&frame, r))
		text := base64.StdEncoding.EncodeToString(append([]byte(name), r.Secret...))
		if !containsSecret(frame.Bytes(), r.Secret) || !containsSecret([]byte(text), r.Secret) ||
			!containsSecret(fmt.Appendf(nil, "%X", r.Secret), r.Secret) {
			t.Errorf("containsSecret missed the secret in %q, in %q or in hex, want it found", frame.Bytes(), text)
		}
	}
	r.Secret = make([]byte, joinSecretLen)
	if containsSecret(frame.Bytes(), r.Secret) {
		t.Error("containsSecret of another secret = true, want false")
	}
}

// A joining machine must not send its token's secret to a server that it cannot verify, such as one with the wrong node class or without
// the join protocol. Unlike a server of another cluster, such a server does not make Join give up.
func TestSecretIsNotSentToUnverifiedServers(t *testing.T) {
	t.Run("an edge", func(t *testing.T) {
		testJoin(t, func(t *testing.T, l *joinTest) {
			ours := newFakeCluster(t, testCluster, "paris")
			edge := testNode(t, ours.ca, testPending(t, testID), peer.ClassEdge, time.Now())
			got, err := joinAgainst(l, ours, port(edge.Chain, edge, string(transport.ProtoJoin)))
			if err == nil || !strings.Contains(err.Error(), `only nodes of class "server"`) || got > 0 {
				t.Errorf("Join sent %d bytes and returned %v, want 0 and an error about the class", got, err)
			}
		})
	})
	t.Run("no ALPN", func(t *testing.T) {
		testJoin(t, func(t *testing.T, l *joinTest) {
			ours := newFakeCluster(t, testCluster, "paris")
			cfg := port(ours.node.Chain, ours.node, "")
			cfg.NextProtos = nil
			got, err := joinAgainst(l, ours, cfg)
			if !errors.Is(err, ErrNotClusterPort) || got > 0 {
				t.Errorf("Join sent %d bytes and returned %v, want 0 and ErrNotClusterPort", got, err)
			}
		})
	})
	t.Run("wrong clock", func(t *testing.T) {
		testJoin(t, func(t *testing.T, l *joinTest) {
			c := newFakeCluster(t, testCluster, "paris")
			c.serve(l.ctx, l.server, &l.wg)
			cfg := l.config(c.token, "alpha")
			start := time.Now()
			cfg.Now = func() time.Time { // NTP corrects the clock after a while
				if time.Since(start) < 10*time.Second {
					return time.Unix(0, 0)
				}
				return time.Now()
			}
			_, _, err := Join(l.ctx, cfg)
			testkit.OK(t, err)
			if len(l.progress) == 0 || !strings.Contains(l.progress[0], "clock shows 1970-01-01T00:00:00Z") {
				t.Errorf("the progress messages are %q, want the first to mention the clock", l.progress)
			}
			if n := c.requests(); n != 1 {
				t.Errorf("%d requests arrived, want 1", n)
			}
		})
	})
}

func TestJoinRejectsForgedOrIncompleteResponses(t *testing.T) {
	type distortion func(t *testing.T, c *fakeCluster, a *JoinAnswer)
	leafFor := func(t *testing.T, ca *CA, p Pending, class peer.Class) []byte {
		return testNode(t, ca, p, class, time.Now()).Chain[0]
	}
	var self Pending
	cases := map[string]distortion{
		"another key": func(t *testing.T, c *fakeCluster, a *JoinAnswer) {
			a.Chain[0] = leafFor(t, c.ca, testPending(t, self.ID), peer.ClassServer)
		},
		"another id": func(t *testing.T, c *fakeCluster, a *JoinAnswer) {
			p := self
			p.ID = "zzzzzzzzzzzzzzzz"
			a.Chain[0] = leafFor(t, c.ca, p, peer.ClassServer)
		},
		"another class": func(t *testing.T, c *fakeCluster, a *JoinAnswer) {
			a.Chain[0] = leafFor(t, c.ca, self, peer.ClassEdge)
		},
		"another ca": func(t *testing.T, _ *fakeCluster, a *JoinAnswer) {
			ca := testCA(t, testCluster, "paris", time.Now())
			a.Chain = [][]byte{leafFor(t, ca, self, peer.ClassServer), ca.CertDER()}
			a.Roots = append(a.Roots, ca.CertDER())
		},
		"leaf by another ca": func(t *testing.T, _ *fakeCluster, a *JoinAnswer) {
			a.Chain[0] = leafFor(t, testCA(t, testCluster, "paris", time.Now()), self, peer.ClassServer)
		},
		"a foreign root": func(t *testing.T, _ *fakeCluster, a *JoinAnswer) {
			a.Roots = append(a.Roots, testCA(t, otherCluster, "rome", time.Now()).CertDER())
		},
		"no roots": func(_ *testing.T, _ *fakeCluster, a *JoinAnswer) { a.Roots = nil },
		"too many roots": func(_ *testing.T, _ *fakeCluster, a *JoinAnswer) {
			for range maxRoots {
				a.Roots = append(a.Roots, a.Roots[0])
			}
		},
		"no chain":           func(_ *testing.T, _ *fakeCluster, a *JoinAnswer) { a.Chain = nil },
		"garbage":            func(_ *testing.T, _ *fakeCluster, a *JoinAnswer) { a.Chain[0] = []byte("leaf") },
		"another cluster id": func(_ *testing.T, _ *fakeCluster, a *JoinAnswer) { a.ClusterID = otherCluster },
		"no name":            func(_ *testing.T, _ *fakeCluster, a *JoinAnswer) { a.NodeName = "" },
	}
	for name, distort := range cases {
		t.Run(name, func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				c := newFakeCluster(t, testCluster, "paris")
				c.distort = func(a *JoinAnswer) { distort(t, c, a) }
				c.serve(l.ctx, l.server, &l.wg)
				cfg := l.config(c.token, "alpha")
				self = cfg.Pending
				if n, _, err := Join(l.ctx, cfg); !errors.Is(err, ErrBadAnswer) || n.Key != nil {
					t.Errorf("Join = %v, want ErrBadAnswer and no key", err)
				}
			})
		})
	}
}

func TestJoinBlamesTheClockOnlyAfterAPromptRefusal(t *testing.T) {
	for wait, wantJoined := range map[time.Duration]bool{0: false, promptReply: false, promptReply + time.Second: true} {
		testJoin(t, func(t *testing.T, l *joinTest) {
			c := newFakeCluster(t, testCluster, "paris")
			c.refuse = []*JoinError{{Code: JoinClockSkew, Message: "the clock differs"}}
			c.refuseAfter = wait
			c.serve(l.ctx, l.server, &l.wg)

			_, _, err := Join(l.ctx, l.config(c.token, "alpha"))
			if joined := err == nil; joined != wantJoined {
				t.Errorf("Join after a refusal that took %v = %v, want joined = %v", wait, err, wantJoined)
			}
		})
	}
}

func TestJoinThatIsCutOffNamesTheAllowedNetworksOnce(t *testing.T) {
	for name, end := range map[string]func(*joinTest){
		"closed": func(*joinTest) {},
		"reset":  func(l *joinTest) { l.net.Break(l.server, l.joiner) },
	} {
		t.Run(name, func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				c := newFakeCluster(t, testCluster, "paris")
				impostor(l, func(net.Conn) { end(l) }, c)

				_, _, err := Join(l.ctx, l.config(c.token, "alpha"))
				testkit.OK(t, err)
				if all := strings.Join(l.progress, "\n"); strings.Count(all, "cluster.allow_networks") != 1 {
					t.Errorf("the progress messages are %q, want one that names cluster.allow_networks", all)
				}
			})
		})
	}
}
