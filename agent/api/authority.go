package api

import (
	"context"
	"net/http"
	"time"
)

// Authority describes the cluster's CA and the progress of its replacement.
type Authority struct {
	Meta
	Row
	Phase   string        `json:"phase"`            // done, asked, trust, issue or retire
	Since   time.Time     `json:"since,omitzero"`   // when the phase began
	Waits   []Ref         `json:"waits"`            // nodes that are not ready for the next phase
	Roots   []Root        `json:"roots"`            // the trusted CAs; the first one signs
	Members []Certificate `json:"members"`          // the certificates that the nodes use
	Unknown []Ref         `json:"unknown,omitzero"` // nodes that have not reported their certificates yet
}

// Root is a CA's certificate.
type Root struct {
	Fingerprint string    `json:"fingerprint"` // SHA-256, hexadecimal
	Signs       bool      `json:"signs"`
	From        time.Time `json:"from,omitzero"`
	Until       time.Time `json:"until,omitzero"`
}

// Certificate describes the certificate that a node presents to other nodes.
type Certificate struct {
	Node   Ref       `json:"node"`
	Issuer string    `json:"issuer"` // fingerprint of the CA that signed it
	From   time.Time `json:"from"`
	Until  time.Time `json:"until"` // expiry; the node renews it automatically long before
}

// Authority returns the cluster's CA and the nodes' certificates.
func (c *Client) Authority(ctx context.Context, opts ...Option) (Authority, error) {
	return c.get[Authority](ctx, "/v1/ca", opts)
}

// RotateCA starts replacing the CA. The central node does that in phases, which Authority reports.
func (c *Client) RotateCA(ctx context.Context, opts ...Option) (Authority, error) {
	return c.exchange[Authority](ctx, http.MethodPost, "/v1/ca/rotate", nil, opts)
}
