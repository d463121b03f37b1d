package pki

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// licensee is a cluster with a license. known holds the clusters that have proved that they have the same one.
type licensee struct {
	ca    *CA
	node  Node
	key   []byte
	known map[string][]byte
	err   error // if set, the license is unavailable with this error

	heard chan Verdict
}

func newLicensee(t *testing.T, uuid, name, key string) *licensee {
	t.Helper()
	ca := testCA(t, uuid, name, time.Now())
	h := &licensee{
		ca: ca, node: testNode(t, ca, testPending(t, testID), peer.ClassServer, time.Now()),
		known: map[string][]byte{}, heard: make(chan Verdict, 100),
	}
	if key != "" {
		sum := sha256.Sum256([]byte(key))
		h.key = sum[:]
	}
	return h
}

func (h *licensee) license() License {
	return License{
		Number: 1, Key: h.key, Cluster: h.ca.Cluster(), Name: caName(h.ca.cert), Created: time.Now().UnixNano(),
		Certificate: h.node.TLSCertificate(), Now: time.Now(), KnownAuthority: func(c string) []byte { return h.known[c] },
	}
}

// knows makes h remember a cluster with its CA.
func (h *licensee) knows(cluster string, ca *CA) {
	sum := ca.Fingerprint()
	h.known[cluster] = sum[:]
}

// serveComparisons makes h respond to comparisons on the given port.
func (l *joinTest) serveComparisons(h *licensee, at string) {
	l.t.Helper()
	raw, err := l.server.Listen(l.ctx, "tcp", ":"+at)
	testkit.OK(l.t, err)
	handler := JoinHandler{
		Removed: nobody, License: func() (License, error) { return h.license(), h.err },
		OnCompared: func(_ context.Context, _ License, _ ClusterClaim, v Verdict) { h.heard <- v },
	}
	l.wg.Go(func() {
		ln := tls.NewListener(raw, port(h.node.Chain, h.node, string(transport.ProtoJoin)))
		if err := ServeJoins(l.ctx, ln, handler, zerolog.Nop()); err != nil {
			l.t.Errorf("serve joins: %v", err)
		}
	})
}

func (l *joinTest) compareWith(h *licensee, port string) (ClusterClaim, Verdict, error) {
	return CompareLicenses(l.ctx, func(ctx context.Context, addr string) (net.Conn, error) {
		return l.joiner.DialContext(ctx, "tcp", addr)
	}, "10.0.0.1:"+port, h.license())
}

func TestClustersLearnWhetherTheyShareALicense(t *testing.T) {
	for name, c := range map[string]struct {
		ours, theirs string // licenses
		prepare      func(t *testing.T, ours, theirs *licensee)
		want, heard  Verdict
	}{
		"the same":         {"a", "a", nil, LicenseProved, LicenseProved},
		"another":          {"a", "b", nil, LicenseUnproved, LicenseUnproved},
		"none here":        {"", "b", nil, LicenseUnproved, LicenseUnproved},
		"none there":       {"a", "", nil, LicenseUnproved, LicenseUnproved},
		"none at all":      {"", "", nil, LicenseUnproved, LicenseUnproved},
		"replaced":         {"a", "b", func(_ *testing.T, o, s *licensee) { o.knows(otherCluster, s.ca); s.knows(testCluster, o.ca) }, LicenseGone, LicenseGone},
		"replaced by none": {"", "b", func(_ *testing.T, o, s *licensee) { s.knows(testCluster, o.ca) }, LicenseUnproved, LicenseGone},
		"somebody says that they replaced it": {"a", "b", func(t *testing.T, o, s *licensee) {
			o.knows(otherCluster, testCA(t, otherCluster, "real", time.Now()))
			s.knows(testCluster, testCA(t, testCluster, "real", time.Now()))
		}, LicenseUnproved, LicenseUnproved},
		"with the right CA but no certificate by it": {"a", "b", func(t *testing.T, o, s *licensee) {
			for _, h := range []*licensee{o, s} {
				real := testCA(t, h.ca.Cluster(), "real", time.Now())
				o.knows(h.ca.Cluster(), real)
				s.knows(h.ca.Cluster(), real)
				h.node.Chain = [][]byte{h.node.Chain[0], real.CertDER()}
			}
		}, LicenseUnproved, LicenseUnproved},
	} {
		t.Run(name, func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				ours, theirs := newLicensee(t, testCluster, "paris", c.ours), newLicensee(t, otherCluster, "rome", c.theirs)
				if c.prepare != nil {
					c.prepare(t, ours, theirs)
				}
				l.serveComparisons(theirs, "1")
				claim, got, err := l.compareWith(ours, "1")
				if err != nil || got != c.want || claim.Cluster != otherCluster || claim.Name != "rome" {
					t.Errorf("the caller got the verdict %v about %+v (%v); want %v about rome", got, claim, err, c.want)
				}
				if v := <-theirs.heard; v != c.heard {
					t.Errorf("the responder got the verdict %v, want %v", v, c.heard)
				}
			})
		})
	}
}

func TestFailedComparisonGivesAnErrorNotAVerdict(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		ours, theirs := newLicensee(t, testCluster, "paris", "a"), newLicensee(t, otherCluster, "rome", "a")
		theirs.err = errors.New("no key")
		l.serveComparisons(theirs, "1")
		older := newFakeCluster(t, otherCluster, "rome")
		older.serve(l.ctx, l.server, &l.wg) // does not support comparisons
		own := newLicensee(t, testCluster, "paris", "a")
		l.serveComparisons(own, "2")
		for port, want := range map[string]error{"1": ErrNotCompared, transport.DefaultPort: ErrNotCompared, "2": ErrOwnCluster} {
			if _, v, err := l.compareWith(ours, port); !errors.Is(err, want) || v != LicenseUnproved {
				t.Errorf("comparing at port %s = %v, %v, want %v", port, v, err, want)
			}
		}
	})
	// The response of an older version, which mistakes the request for a join.
	var frame bytes.Buffer
	testkit.OK(t, writeFrame(&frame, joinReply{Error: JoinRequest{}.check()}))
	var o licenseFrame
	if err := readFrame(&frame, &o); err != nil || o.License != nil {
		t.Errorf("a refused join reads as the license %+v (%v), want none", o.License, err)
	}
}

// TestStrangersLearnNothingAboutTheLicense checks that a caller without a valid proof gets the same response with and without a
// license, and is rate-limited.
func TestStrangersLearnNothingAboutTheLicense(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		stranger := newLicensee(t, testCluster, "paris", "guessed")
		var seen []string
		for i, key := range []string{"a", ""} {
			h := newLicensee(t, otherCluster, "rome", key)
			port := []string{"1", "2"}[i]
			l.serveComparisons(h, port)
			for range maxFailuresPerMinute {
				seen = append(seen, l.overhear(stranger, port))
			}
			synctest.Wait() // The server counts a failure after it has responded.
			if _, _, err := l.compareWith(stranger, port); !errors.Is(err, ErrNotCompared) {
				t.Errorf("comparing after %d failures = %v, want ErrNotCompared", maxFailuresPerMinute, err)
			}
			time.Sleep(time.Minute)
			seen = append(seen, l.overhear(stranger, port))
		}
		for _, s := range seen {
			if s != `{}` {
				t.Errorf("the response to a wrong proof is %s, want {}", s)
			}
		}
	})
}

// overhear runs the exchange without a license, and returns the final response.
func (l *joinTest) overhear(h *licensee, port string) string {
	l.t.Helper()
	raw, err := l.joiner.DialContext(l.ctx, "tcp", "10.0.0.1:"+port)
	testkit.OK(l.t, err)
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{string(transport.ProtoJoin)}})
	defer conn.Close()
	license := h.license()
	ours, err := license.hello()
	testkit.OK(l.t, err)
	var theirs licenseFrame
	testkit.OK(l.t, errors.Join(writeFrame(conn, licenseFrame{ours}), readFrame(conn, &theirs)))
	// Build a forged proof from the answerer's own messages and other public data.
	talk := transcript{caller: *ours, answerer: *theirs.License}
	talk.binding, err = channelBinding(conn)
	testkit.OK(l.t, err)
	var answer json.RawMessage
	proof := licenseProof{Proof: talk.mac(h.key, callerProves)}
	testkit.OK(l.t, errors.Join(writeFrame(conn, proof), readFrame(conn, &answer)))
	return string(answer)
}

// TestRelayedLicenseProofsAreInvalid puts a relay between two clusters with the same license. It forwards every frame between two
// separate TLS connections, which must invalidate the proofs.
func TestRelayedLicenseProofsAreInvalid(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		ours, theirs := newLicensee(t, testCluster, "paris", "a"), newLicensee(t, otherCluster, "rome", "a")
		ours.knows(otherCluster, theirs.ca) // the relay must not cause LicenseGone either
		theirs.knows(testCluster, ours.ca)
		l.serveComparisons(theirs, "1")
		relay := newLicensee(t, otherCluster, "rome", "")
		raw, err := l.server.Listen(l.ctx, "tcp", ":2")
		testkit.OK(t, err)
		defer raw.Close()
		l.wg.Go(func() {
			c, err := raw.Accept()
			if err != nil {
				t.Error(err)
				return
			}
			in := tls.Server(c, port(relay.node.Chain, relay.node, string(transport.ProtoJoin)))
			out, err := l.server.DialContext(l.ctx, "tcp", "10.0.0.1:1")
			if err != nil {
				t.Error(err)
				return
			}
			on := tls.Client(out, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{string(transport.ProtoJoin)}})
			l.wg.Go(func() { _, _ = io.Copy(on, in); on.Close() })
			_, _ = io.Copy(in, on)
			in.Close()
		})
		claim, got, err := l.compareWith(ours, "2")
		if err != nil || got != LicenseUnproved || claim.Cluster != otherCluster {
			t.Errorf("through a relay the caller got the verdict %v about %+v (%v), want LicenseUnproved", got, claim, err)
		}
		if v := <-theirs.heard; v != LicenseUnproved {
			t.Errorf("the responder got the verdict %v, want LicenseUnproved", v)
		}
	})
}

func TestLicenseProofChangesWithRoleConnectionAndClusterDetails(t *testing.T) {
	talk := func() *transcript {
		hello := func(b byte) licenseHello {
			return licenseHello{
				Nonce: bytes.Repeat([]byte{b}, licenseNonceLen),
				Claim: ClusterClaim{Cluster: testCluster, Name: "ab", Created: int64(b), Authority: []byte{b}},
			}
		}
		return &transcript{binding: []byte{1}, caller: hello(2), answerer: hello(3)}
	}
	key := []byte("k")
	proofs := map[string]string{string(talk().mac(key, callerProves)): "as it is"}
	add := func(name string, proof []byte) {
		if with, ok := proofs[string(proof)]; ok {
			t.Errorf("%q and %q give the same proof, want different ones", name, with)
		}
		proofs[string(proof)] = name
	}
	add("other direction", talk().mac(key, answererProves))
	add("other key", talk().mac([]byte("l"), callerProves))
	add("no key", talk().mac(nil, callerProves))
	add("no key again", talk().mac(nil, callerProves))
	for name, change := range map[string]func(*transcript){
		"connection":         func(t *transcript) { t.binding[0]++ },
		"caller's nonce":     func(t *transcript) { t.caller.Nonce[31]++ },
		"caller's cluster":   func(t *transcript) { t.caller.Claim.Cluster = otherCluster },
		"caller's name":      func(t *transcript) { t.caller.Claim.Name = "a" },
		"caller's birth":     func(t *transcript) { t.caller.Claim.Created++ },
		"caller's CA":        func(t *transcript) { t.caller.Claim.Authority[0]++ },
		"answerer's nonce":   func(t *transcript) { t.answerer.Nonce[0]++ },
		"answerer's cluster": func(t *transcript) { t.answerer.Claim.Cluster = otherCluster },
		"answerer's name":    func(t *transcript) { t.answerer.Claim.Name = "b" },
		"answerer's birth":   func(t *transcript) { t.answerer.Claim.Created-- },
		"answerer's CA":      func(t *transcript) { t.answerer.Claim.Authority[0]++ },
		"sides changed":      func(t *transcript) { t.caller, t.answerer = t.answerer, t.caller },
	} {
		changed := talk()
		change(changed)
		add(name, changed.mac(key, callerProves))
	}
}

// TestLicenseGoneVerdictNeedsThePrivateKey checks that presenting a cluster's public certificates without the private key does not cause
// LicenseGone.
func TestLicenseGoneVerdictNeedsThePrivateKey(t *testing.T) {
	paris, rome := newLicensee(t, testCluster, "paris", "b"), newLicensee(t, otherCluster, "rome", "a")
	rome.knows(testCluster, paris.ca)
	theirs, ours := paris.license(), rome.license()
	caller, err1 := theirs.hello()
	answers, err2 := ours.hello()
	talk := transcript{binding: []byte{1}, caller: *caller, answerer: *answers}
	good, err3 := talk.callerProof(&theirs)
	elsewhere := talk
	elsewhere.binding = []byte{2}
	captured, err4 := elsewhere.callerProof(&theirs)
	testkit.OK(t, errors.Join(err1, err2, err3, err4))
	late := ours
	late.Now = ours.Now.Add(2 * year)
	for name, c := range map[string]struct {
		ours  License
		proof licenseProof
		want  Verdict
	}{
		"itself":                     {ours, good, LicenseGone},
		"from another connection":    {ours, captured, LicenseUnproved},
		"without a signature":        {ours, licenseProof{Proof: good.Proof, Chain: good.Chain}, LicenseUnproved},
		"without certificates":       {ours, licenseProof{Proof: good.Proof, Signature: good.Signature}, LicenseUnproved},
		"with one that has ended":    {late, good, LicenseUnproved},
		"with certificates and junk": {ours, licenseProof{Chain: [][]byte{{1}, good.Chain[1]}, Signature: good.Signature}, LicenseUnproved},
	} {
		if got := talk.verifyCaller(&c.ours, c.proof); got != c.want {
			t.Errorf("%s: verifyCaller = %v, want %v", name, got, c.want)
		}
	}
}

func TestFailedLicenseProofsAreLimitedPerAddressAndMinute(t *testing.T) {
	var tr failureLimiter
	now := testTime()
	for range maxFailuresPerMinute {
		if tr.exceeded("10.0.0.1:1", now) {
			t.Fatal("exceeded = true before the limit, want false")
		}
		tr.record("10.0.0.1:2", now)
		tr.record("[2001:db8::1]:1", now)
	}
	for from, want := range map[string]bool{
		"10.0.0.1:3": true, "[::ffff:10.0.0.1]:3": true, "10.0.0.2:1": false, "[2001:db8::2]:1": true,
		"[2001:db8:0:1::1]:1": false, "a name": false,
	} {
		if got := tr.exceeded(from, now); got != want {
			t.Errorf("exceeded(%s) = %v, want %v", from, got, want)
		}
	}
	if tr.exceeded("10.0.0.1:3", now.Add(time.Minute)) {
		t.Error("exceeded = true after a minute, want false")
	}
}

// FuzzLicenseFrames checks that arbitrary input never proves a license, and that valid frames survive a round trip.
func FuzzLicenseFrames(f *testing.F) {
	ca := testCA(f, otherCluster, "rome", testTime())
	node := testNode(f, ca, testPending(f, testID), peer.ClassServer, testTime())
	authority := ca.Fingerprint()
	l := License{
		Key: []byte("k"), Cluster: testCluster, Name: "paris", Created: 1, Certificate: node.TLSCertificate(), Now: testTime(),
		KnownAuthority: func(string) []byte { return authority[:] },
	}
	hello, err := l.hello()
	testkit.OK(f, err)
	var first, second bytes.Buffer
	testkit.OK(f, errors.Join(writeFrame(&first, licenseFrame{hello}),
		writeFrame(&second, licenseProof{Proof: []byte{1}, Chain: node.Chain, Signature: []byte{1}})))
	f.Add(first.Bytes(), second.Bytes())
	f.Add([]byte("\x00\x00\x00\x0b{\"twin\":{}}"), []byte("\x00\x00\x00\x02{}"))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		var o firstFrame
		if readFrame(bytes.NewReader(first), &o) != nil || o.License == nil || o.License.check() != nil {
			return
		}
		var out bytes.Buffer
		var again firstFrame
		if err := errors.Join(writeFrame(&out, licenseFrame{o.License}), readFrame(&out, &again)); err != nil ||
			!cmp.Equal(o.License, again.License) {
			t.Errorf("the frame changed in a round trip (%v), want it unchanged", err)
		}
		var p licenseProof
		if readFrame(bytes.NewReader(second), &p) != nil {
			return
		}
		talk := transcript{binding: []byte{1}, caller: *o.License, answerer: *hello}
		if v := talk.verifyCaller(&l, p); v != LicenseUnproved {
			t.Errorf("verifyCaller of arbitrary input = %v, want LicenseUnproved", v)
		}
	})
}
