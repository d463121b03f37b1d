package fsm

import "strings"

// Limits on door certificates.
const (
	MaxCertificates     = 1_000
	MaxCertificateBytes = 32 << 10 // a chain and its key in PEM
	maxOrderError       = 1 << 10
)

// RootPrefix begins the name of a Certificate that is a private CA, followed by its domain. Such a row has no hosts, so no door serves
// it. Its Leaf describes the root, and its secret holds the intermediate's key and both certificates.
const RootPrefix = "root:"

// Certificate describes a certificate that all doors serve. Its chain and key are in the secret CertificateSecret(Name).
type Certificate struct {
	Meta
	Name      string
	ACME      bool // if true, Name is the host; otherwise an operator added the certificate
	Leaf      Leaf // zero until the first order succeeds
	Order     Order
	Requested bool // an operator has requested a renewal that has not succeeded yet
}

// Leaf holds the facts about a certificate. The proposer extracts them, because parsers differ between releases.
type Leaf struct {
	Hosts       []string
	Issuer      string
	Fingerprint string // SHA-256, in hexadecimal
	From, Until Stamp
	Directory   string // the ACME directory that issued it; a private CA writes values that begin with private: or replaces:
	Renew       Stamp  // when to order the next certificate
}

// Order is the progress of ordering a certificate. It is replicated so that every door can respond to the challenge, and so that
// a new leader keeps the backoff.
type Order struct {
	Challenge string // the type of the pending challenge, or else of the one with which the next order begins
	Response  string // the key authorization (RFC 8555 8.1) while a challenge is pending; it is not secret
	Failures  uint32 // consecutive failed orders
	Error     string
	Retry     Stamp
	Settings  uint64 // identifies the settings with which the order failed, so that a change to them can be detected
}

// CertificateSecret returns the name of the secret that holds a certificate's chain and key.
func CertificateSecret(name string) string { return "certificate/" + name }

// Certificate returns a door certificate, or nil.
func (v View) Certificate(name string) *Certificate {
	return get[*Certificate](v.txn, tableCertificates, name)
}

// Certificates returns the door certificates, sorted by name.
func (v View) Certificates() []*Certificate { return all[*Certificate](v.txn, tableCertificates) }

// PutCertificate stores an operator's certificate, and replaces any other with that name.
type PutCertificate struct {
	Name   string
	Leaf   Leaf
	KeyID  uint64
	Sealed []byte
}

func (*PutCertificate) kind() Kind { return KindPutCertificate }

func (c *PutCertificate) level() uint32 {
	if strings.HasPrefix(c.Name, RootPrefix) {
		return LevelIntranet
	}
	return 0
}

func (c *PutCertificate) auditSummary() (string, string) {
	return c.Name, clip(c.Leaf.Fingerprint, 64)
}

func (c *PutCertificate) apply(t *tx) *Error {
	if len(c.Sealed) == 0 {
		return refuse(CodeInvalid, "certificate %q has no key", clip(c.Name, 64))
	}
	return t.putCertificate(Certificate{Name: c.Name, Leaf: c.Leaf}, c.KeyID, c.Sealed)
}

// putCertificate stores a row and, unless sealed is empty, its secret.
func (t *tx) putCertificate(row Certificate, keyID uint64, sealed []byte) *Error {
	old, secret := get[*Certificate](t.txn, tableCertificates, row.Name), CertificateSecret(row.Name)
	switch {
	case row.Name == "" || len(secret) > MaxNameBytes || strings.Trim(row.Name, "abcdefghijklmnopqrstuvwxyz0123456789-_.:") != "":
		return refuse(CodeInvalid, "certificate %q: the host name is malformed or too long", clip(row.Name, 64))
	case old == nil && count(t.txn, tableCertificates) >= MaxCertificates, len(sealed) > MaxCertificateBytes+64:
		return refuse(CodeLimit, "a cluster holds at most %d certificates of %d bytes each", MaxCertificates, MaxCertificateBytes)
	case len(sealed) > 0 && get[*DataKey](t.txn, tableDataKeys, keyID) == nil:
		return refuse(CodeConflict, "data key %d has just been replaced: try again", keyID)
	}
	row.Meta = t.fresh()
	if old != nil {
		row.Meta = t.changed(old.Meta)
	}
	t.put(tableCertificates, &row)
	if len(sealed) > 0 {
		t.putSecret(secret, keyID, sealed)
		t.setPendingHTTPS(DoorHTTPSPending.In(viewOf(t.txn)))
	}
	return nil
}

// RecordOrder records the progress of an ACME order and, if Sealed is set, the certificate that it produced.
type RecordOrder struct {
	Host   string
	Order  Order
	Leaf   Leaf
	KeyID  uint64
	Sealed []byte
}

func (*RecordOrder) kind() Kind                       { return KindRecordOrder }
func (c *RecordOrder) auditSummary() (string, string) { return c.Host, "" }

func (c *RecordOrder) apply(t *tx) *Error {
	row := Certificate{Name: c.Host, ACME: true}
	if old := get[*Certificate](t.txn, tableCertificates, c.Host); old != nil {
		row = *old
	}
	if !row.ACME {
		return notFromACME(c.Host)
	}
	row.Order = c.Order
	row.Order.Error = clip(c.Order.Error, maxOrderError)
	if len(c.Sealed) > 0 {
		row.Leaf, row.Requested = c.Leaf, false
	}
	return t.putCertificate(row, c.KeyID, c.Sealed)
}

func notFromACME(name string) *Error {
	return refuse(CodeState, "certificate %s does not come from ACME: replace it with usher cluster certificate add", name)
}

func noCertificate(name string) *Error {
	return refuse(CodeNotFound, "there is no certificate %q", clip(name, 64))
}

// RenewCertificate makes the leader order a certificate now, regardless of its age and of the backoff.
type RenewCertificate struct{ Name string }

func (*RenewCertificate) kind() Kind                       { return KindRenewCertificate }
func (c *RenewCertificate) auditSummary() (string, string) { return c.Name, "" }

func (c *RenewCertificate) apply(t *tx) *Error {
	old := get[*Certificate](t.txn, tableCertificates, c.Name)
	if old == nil {
		return noCertificate(c.Name)
	}
	if !old.ACME {
		return notFromACME(c.Name)
	}
	row := *old
	row.Requested, row.Order.Error, row.Order.Retry = true, "", 0
	return t.putCertificate(row, 0, nil)
}

// RemoveCertificate deletes a certificate and its key.
type RemoveCertificate struct {
	Name string
	If   Match
}

func (*RemoveCertificate) kind() Kind                       { return KindRemoveCertificate }
func (c *RemoveCertificate) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveCertificate) apply(t *tx) *Error {
	old := get[*Certificate](t.txn, tableCertificates, c.Name)
	if old == nil {
		return noCertificate(c.Name)
	}
	if err := match(c.If, old.Meta, "certificate "+c.Name); err != nil {
		return err
	}
	t.del(tableCertificates, old)
	t.dropSecret(CertificateSecret(c.Name))
	return nil
}
