package agent

import (
	"crypto/ecdsa"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
)

// openDoorCertificates reads the certificates of the door; nil where it has none.
func openDoorCertificates(cfg config.Door, n *node.Node) (*certs.Store, error) {
	if len(cfg.TLSCerts) == 0 {
		return nil, nil //nolint:nilnil // see above
	}
	files := make([]certs.Files, len(cfg.TLSCerts))
	for i, cert := range cfg.TLSCerts {
		files[i] = certs.Files{Cert: cert, Key: cfg.TLSKeys[i]}
	}
	s, err := certs.Open(files, n.Now, logs.For(n.Log, "door"))
	if err != nil {
		return nil, config.Permanent(fmt.Errorf("certificate of the door (--door-cert, --door-key): %w", err))
	}
	return s, nil
}

func doorCertificateGauge(s *certs.Store) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_door_certificate_end_timestamp_seconds", Help: "When the first of the door's certificate files ends, as Unix time; 0 if it has none.",
	}, func() float64 { return float64(max(s.Ends().Unix(), 0)) })
}

// doorTLS is how the door speaks to users.
type doorTLS struct {
	*node.Node
	cfg       config.Door
	certs     *certs.Store // of the configuration; nil: there are none
	vault     *vault.Vault
	advertise string // this node's address
}

// ownCertLife is how long a certificate lasts that the cluster's CA signs for a door.
const ownCertLife = 30 * 24 * time.Hour

// config is for the door; nil is in cleartext.
func (d *doorTLS) config() *tls.Config {
	var get func(*tls.ClientHelloInfo) (*tls.Certificate, error)
	switch {
	case d.cfg.TLS == config.DoorTLSInternal:
		issued := certs.NewIssued(d.issue, d.Now, logs.For(d.Log, "door"))
		issued.Signer, get = d.signer, issued.Get
	case d.certs != nil:
		get = d.certs.Get
	default:
		return nil
	}
	return &tls.Config{GetCertificate: get, MinVersion: tls.VersionTLS12, CipherSuites: doorSuites(), Time: d.Now}
}

// covers is projection.Config.Certificate. Of its own the cluster signs one for each name.
func (d *doorTLS) covers() func(host string) bool {
	switch {
	case d.cfg.TLS == config.DoorTLSInternal:
		return func(string) bool { return true }
	case d.certs != nil:
		return d.certs.Covers
	}
	return nil
}

// doorSuites are what a door offers with TLS 1.2: Go's own list without CBC. TLS 1.3 has none.
func doorSuites() []uint16 {
	return []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}
}

// signer returns the certificate of the CA that signs, which usher ca rotate replaces.
func (d *doorTLS) signer() []byte {
	if c := d.View().Cluster(); c != nil && len(c.Roots) > 0 {
		return c.Roots[0]
	}
	return nil
}

// issue has the cluster's CA sign a certificate for this door.
func (d *doorTLS) issue(pub *ecdsa.PublicKey) ([][]byte, error) {
	ca, err := d.vault.CA(d.View())
	if err != nil {
		return nil, err
	}
	leaf, err := ca.IssueDoor(pub, pki.DoorSubject{Node: d.Name(), Addresses: d.addresses()}, d.Now(), ownCertLife)
	if err != nil {
		return nil, err
	}
	return [][]byte{leaf, ca.CertDER()}, nil
}

// addresses are those by which users may come that are known here: of the door, of the
// node, and the public one.
func (d *doorTLS) addresses() []netip.Addr {
	var out []netip.Addr
	hosts := []string{d.cfg.PublicName}
	for _, hostPort := range []string{d.cfg.Listen, d.advertise} {
		if host, _, err := net.SplitHostPort(hostPort); err == nil {
			hosts = append(hosts, host)
		}
	}
	for _, host := range hosts {
		if ip, err := netip.ParseAddr(host); err == nil && !ip.IsUnspecified() && !slices.Contains(out, ip.Unmap().WithZone("")) {
			out = append(out, ip.Unmap().WithZone(""))
		}
	}
	return out
}
