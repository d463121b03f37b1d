package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"
)

// Formats in which a receiver is notified.
const (
	ReceiverJSON  = "json" // a Notification
	ReceiverSlack = "slack"
	ReceiverTeams = "teams"
	ReceiverEmail = "email"
)

// ReceiverSpec is the part of a receiver's definition that is not secret. The receiver is notified only of warnings that pass all
// three filters: Severity, Codes and Objects.
type ReceiverSpec struct {
	Format   string   `json:"format,omitempty"`   // json, slack, teams or email; by default derived from the address
	Severity string   `json:"severity,omitempty"` // the lowest severity to send
	Codes    []string `json:"codes,omitempty"`    // patterns such as library_*
	Objects  []string `json:"objects,omitempty"`  // patterns for NAME or KIND/NAME, such as task/sales-*
	CA       string   `json:"ca,omitempty"`       // PEM certificates to trust instead of the system's
}

// Filters returns the filters as text, or "" if there are none.
func (s ReceiverSpec) Filters() string {
	all := []string{s.Severity, strings.Join(s.Codes, ", "), strings.Join(s.Objects, ", ")}
	return strings.Join(slices.DeleteFunc(all, func(f string) bool { return f == "" }), "; ")
}

// ReceiverChange is the body of PUT /v1/receivers/{name}.
type ReceiverChange struct {
	ReceiverSpec
	// Address is a webhook's URL or an e-mail address. A URL is never returned. If it is absent, the stored one is kept.
	Address string `json:"address,omitempty"`
}

// Receiver is a webhook or mailbox that is notified when warnings begin and end.
type Receiver struct {
	Meta
	Row
	Name string `json:"name"`
	ReceiverSpec
	Email     string    `json:"email,omitempty"`    // the e-mail address; only for admins, and absent in lists
	Waiting   int       `json:"waiting"`            // beginnings and ends that have not been delivered yet
	Delivered time.Time `json:"delivered,omitzero"` // when it last accepted a message
	Failure   string    `json:"failure,omitempty"`  // why the latest attempt failed
}

// Delivery says whether a test alarm has reached a receiver.
type Delivery struct {
	Receiver  string `json:"receiver"`
	Delivered bool   `json:"delivered"`
	Failure   string `json:"failure,omitempty"`
}

// Notification is the body that a webhook with the format json receives.
type Notification struct {
	Cluster  ClusterRef `json:"cluster"`
	Node     string     `json:"node"` // the sender
	Receiver string     `json:"receiver"`
	Summary  string     `json:"summary"`
	Alerts   []Alert    `json:"alerts"`            // oldest first
	Dropped  int        `json:"dropped,omitempty"` // at most this many older alerts were dropped from a full queue
}

// Alert reports that a warning has begun or ended.
type Alert struct {
	Episode string    `json:"episode"` // the same for a beginning, its end, and any duplicates of them
	State   string    `json:"state"`   // began or ended
	At      time.Time `json:"at"`
	Warning Warning   `json:"warning"` // as it was at the beginning
}

// States of an Alert.
const (
	AlertBegan = "began"
	AlertEnded = "ended"
)

// Receivers lists the webhooks and mailboxes that are notified of warnings, sorted by name.
func (c *Client) Receivers(ctx context.Context, opts ...Option) (List[Receiver], error) {
	return c.get[List[Receiver]](ctx, "/v1/receivers", opts)
}

// Receiver returns one receiver.
func (c *Client) Receiver(ctx context.Context, name string, opts ...Option) (Receiver, error) {
	return c.get[Receiver](ctx, "/v1/receivers/"+segment(name), opts)
}

// PutReceiver creates or updates a receiver. See IfAbsent and IfMatch.
func (c *Client) PutReceiver(ctx context.Context, name string, r ReceiverChange, opts ...Option) (Receiver, error) {
	return c.exchange[Receiver](ctx, http.MethodPut, "/v1/receivers/"+segment(name), r, opts)
}

// RemoveReceiver removes a receiver and discards what has not been delivered to it.
func (c *Client) RemoveReceiver(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/receivers/"+segment(name), nil, opts)
	return err
}
