// Package edge carries users' TLS connections from a machine in a DMZ to the doors, over connections that the doors dial. Server
// is the edge, and Dialer is a door's end.
//
//	user              edge                          door
//	 |                 |<--- TLS 1.3, pinned keys ---|   a spare connection
//	 |                 |---- "?" ------------------->|   every second
//	 |                 |<--- "!" --------------------|   or "-" from a backup door
//	 |-- first byte -->|---- PROXY header ---------->|
//	 |                 |<--- "!" --------------------|   the door dials a new spare
//	 |<=========== the user's own TLS ==============>|
//
// The edge forwards none of a user's bytes until a door has confirmed the header, so it can try another spare if that door has failed.
package edge

import (
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

const (
	protocol = "usher/edge/1"
	ping     = "?"
	confirm  = "!"
	backup   = "-" // confirms a ping, and asks the edge to prefer other doors

	// The labels from which the two keys are derived.
	roleEdge = protocol + " edge"
	roleDoor = protocol + " door"

	pingEvery   = time.Second
	pingTimeout = 2 * time.Second
	stepTimeout = 5 * time.Second // timeout for a handshake, the next ping, a user's first byte, or finding a door

	minSecret = 32
)

// Patience is the least time for which a door must let a user's connection through an edge stall. It covers a minute without the link, and
// TCP's pause before its next retransmission, which can be as long again.
const Patience = 2*time.Minute + 10*time.Second

// ErrWrongSecret means that the other end's key was not derived from this end's secret.
var ErrWrongSecret = errors.New("the door and the edge have different secrets")

// CheckSecret rejects a short secret. Anyone who reaches an edge's inside port can test guesses offline.
func CheckSecret(secret string) error {
	if len(strings.TrimSpace(secret)) < minSecret {
		return fmt.Errorf("the secret must have at least %d random characters; create one with openssl rand -hex 32", minSecret)
	}
	return nil
}

// CheckAddress checks the syntax of an edge's inside address.
func CheckAddress(address string) error {
	host, port, _ := net.SplitHostPort(address)
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" || strings.ContainsAny(host, "/@ \t") {
		return fmt.Errorf("%.64q is not valid; use HOST:PORT with the edge's --inside port, such as 192.0.2.10:14749", address)
	}
	return nil
}

// tlsConfig returns the configuration for the role self. Certificates only carry the keys, so nothing expires and clocks may differ.
func tlsConfig(secret, self, other string) (*tls.Config, error) {
	if err := CheckSecret(secret); err != nil {
		return nil, err
	}
	var keys [2]ed25519.PrivateKey
	for i, role := range []string{self, other} {
		seed, err := hkdf.Key(sha256.New, []byte(strings.TrimSpace(secret)), nil, role, ed25519.SeedSize)
		if err != nil {
			return nil, fmt.Errorf("derive key: %w", err)
		}
		keys[i] = ed25519.NewKeyFromSeed(seed)
	}
	own, pinned := keys[0], keys[1].Public().(ed25519.PublicKey)
	der, err := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), own.Public(), own)
	if err != nil {
		return nil, fmt.Errorf("create certificate: %w", err)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, SessionTicketsDisabled: true,
		// The cheapest key exchange is enough, because the user's own TLS encrypts the data. Each user costs one handshake.
		CurvePreferences: []tls.CurveID{tls.X25519},
		Certificates:     []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: own}}, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection pins the key
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 || !pinned.Equal(s.PeerCertificates[0].PublicKey) {
				return ErrWrongSecret
			}
			return nil
		},
	}, nil
}

// addrOf returns a TCP address without a zone, and without the IPv6 mapping that dual-stack listeners add.
func addrOf(a net.Addr) netip.AddrPort {
	tcp, _ := a.(*net.TCPAddr)
	ap := tcp.AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap().WithZone(""), ap.Port())
}

// proxyHeader returns the PROXY protocol header for a user's connection.
func proxyHeader(remote, local net.Addr) string {
	from, to, family := addrOf(remote), addrOf(local), "TCP6"
	source, destination := from.Addr(), to.Addr()
	if source.Is4() && destination.Is4() {
		family = "TCP4"
	} else { // A balancer may report one IPv4 and one IPv6 address. The header has only one family, so write both as IPv6.
		source, destination = netip.AddrFrom16(source.As16()), netip.AddrFrom16(destination.As16())
	}
	return fmt.Sprintf("PROXY %s %s %s %d %d\r\n", family, source, destination, from.Port(), to.Port())
}

// closeWith closes c when ctx ends, unless stop is called first.
func closeWith(ctx context.Context, c io.Closer) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = c.Close() })
}
