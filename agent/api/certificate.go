package api

import (
	"context"
	"net/http"
	"time"
)

// DoorCertificate describes a certificate that the cluster holds for its doors. The API never returns its key.
type DoorCertificate struct {
	Meta
	Name        string    `json:"name"`
	Source      string    `json:"source"` // acme, operator, private or root
	State       string    `json:"state"`  // valid, pending, failed, expiring, expired or unused
	Hosts       []string  `json:"hosts"`
	Issuer      string    `json:"issuer,omitempty"`
	Fingerprint string    `json:"fingerprint,omitempty"` // SHA-256, in hexadecimal
	Root        string    `json:"root,omitempty"`        // with the source private: the fingerprint of the root
	Expires     time.Time `json:"expires,omitzero"`
	NextOrder   time.Time `json:"next_order,omitzero"` // absent if no order is planned
	Error       string    `json:"error,omitempty"`     // why the last order failed
	Warnings    []string  `json:"warnings,omitempty"`  // only in the response to AddCertificate
}

// Sources of a certificate.
const (
	CertificateFromACME      = "acme"
	CertificateFromOperator  = "operator"
	CertificateFromPrivateCA = "private"
	CertificateIsRoot        = "root" // the root of a private CA; Hosts holds its domain
)

// States of a certificate.
const (
	CertificateValid    = "valid"
	CertificatePending  = "pending" // the first order, or a requested one, has not finished
	CertificateFailed   = "failed"  // the last order failed; any earlier certificate stays in use
	CertificateExpiring = "expiring"
	CertificateExpired  = "expired"
	CertificateUnused   = "unused" // its host no longer needs it, so it is not renewed
)

// CertificateFiles is the body of POST /v1/certificates.
type CertificateFiles struct {
	Certificate []byte `json:"certificate"`     // the content of a PEM or PFX file
	Key         []byte `json:"key,omitempty"`   // a PEM key unless Certificate contains it, or the PFX file's password
	Force       bool   `json:"force,omitempty"` // replace a certificate even if the new one lacks some of its hosts
}

// Certificates lists the doors' certificates, sorted by name. The list includes certificates that have yet to be ordered.
func (c *Client) Certificates(ctx context.Context, opts ...Option) (List[DoorCertificate], error) {
	return c.get[List[DoorCertificate]](ctx, "/v1/certificates", opts)
}

// AddCertificate gives a certificate to all doors. It is named after its first host, and replaces any certificate with that name.
func (c *Client) AddCertificate(ctx context.Context, files CertificateFiles, opts ...Option) (DoorCertificate, error) {
	return c.exchange[DoorCertificate](ctx, http.MethodPost, "/v1/certificates", files, opts)
}

// RenewCertificate starts an ACME order without waiting for its result.
func (c *Client) RenewCertificate(ctx context.Context, name string, opts ...Option) (DoorCertificate, error) {
	return c.exchange[DoorCertificate](ctx, http.MethodPost, "/v1/certificates/"+segment(name)+"/renew", nil, opts)
}

// RemoveCertificate deletes a certificate and its key, but does not revoke it.
func (c *Client) RemoveCertificate(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/certificates/"+segment(name), nil, opts)
	return err
}

// PrivateCA is a CA of the cluster that certifies the doors for one domain and its subdomains.
type PrivateCA struct {
	Meta
	Domain string       `json:"domain"`
	Root   PrivateRoot  `json:"root"`
	Next   *PrivateRoot `json:"next,omitempty"` // the root that will replace it, if a rotation has begun
}

// PrivateRoot is the certificate that users install to trust a PrivateCA.
type PrivateRoot struct {
	Fingerprint string    `json:"fingerprint"` // SHA-256, in hexadecimal
	Expires     time.Time `json:"expires"`
	PEM         string    `json:"pem"`
}

// PrivateCARotation is the body of POST /v1/ca/doors/{name}/rotate.
type PrivateCARotation struct {
	// SwitchTo is the fingerprint of PrivateCA.Next, to which the doors then switch. Without it, the request only prepares that root.
	SwitchTo string `json:"switch_to,omitempty"`
}

// PrivateCAs lists the private CAs of the doors, sorted by domain.
func (c *Client) PrivateCAs(ctx context.Context, opts ...Option) (List[PrivateCA], error) {
	return c.get[List[PrivateCA]](ctx, "/v1/ca/doors", opts)
}

// CreatePrivateCA creates the private CA for a domain, unless it exists.
func (c *Client) CreatePrivateCA(ctx context.Context, domain string, opts ...Option) (PrivateCA, error) {
	return c.exchange[PrivateCA](ctx, http.MethodPost, "/v1/ca/doors/"+segment(domain), nil, opts)
}

// RotatePrivateCA performs one of the two steps that replace a private CA.
func (c *Client) RotatePrivateCA(ctx context.Context, domain string, in PrivateCARotation, opts ...Option) (PrivateCA, error) {
	return c.exchange[PrivateCA](ctx, http.MethodPost, "/v1/ca/doors/"+segment(domain)+"/rotate", in, opts)
}
