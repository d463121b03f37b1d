package api

import (
	"context"
	"net/http"
	"time"
)

// LicenseSpec is the body of PUT /v1/license and POST /v1/license/check.
type LicenseSpec struct {
	Text    string `json:"text"`              // the license file
	Serial  string `json:"serial,omitempty"`  // the serial number supplied with the file; stored but not checked
	Control string `json:"control,omitempty"` // the control number; stored but not checked, and shown only to the license role
}

// License describes what the cluster's license allows, and how much of that is in use.
type License struct {
	Meta
	Row                // identifies the last time a license was applied or removed
	Standing string    `json:"standing"` // none, valid, ending, expired or not_yet_valid
	Begins   time.Time `json:"begins,omitzero"`
	Ends     time.Time `json:"ends,omitzero"`  // when the next of the currently valid terms expires
	Until    time.Time `json:"until,omitzero"` // when the whole license expires
	Serial   string    `json:"serial,omitempty"`
	Signer   string    `json:"signer,omitempty"` // public key; absent if the file is not signed
	By       string    `json:"by,omitempty"`
	At       time.Time `json:"at,omitzero"`

	Terms   []LicenseTerm `json:"terms"`
	Unknown []string      `json:"unknown"` // lines of the file that usher does not recognize
	Nodes   LicenseNodes  `json:"nodes"`
	Limited bool          `json:"limited"` // sessions need seats
	Seats   []SeatUse     `json:"seats"`
	Twins   []LicenseTwin `json:"twins"`
	Notes   []string      `json:"notes"` // warnings and hints for the operator
}

// LicenseTerm is a number of nodes, seats or tokens that a license grants for a period.
type LicenseTerm struct {
	Kind  string    `json:"kind"` // nodes, named, document, session, usage or token
	Count int       `json:"count"`
	From  time.Time `json:"from,omitzero"`
	Until time.Time `json:"until,omitzero"` // exclusive; absent if the term does not expire
	Valid bool      `json:"valid"`          // the term is currently valid

	Attribute string `json:"attribute,omitempty"` // the term's name in the license file
}

// LicenseNodes describes the nodes that count toward the license, which are those with engines.
type LicenseNodes struct {
	Active  int           `json:"active"`
	Limit   int           `json:"limit,omitempty"` // absent if there is no limit
	Standby []StandbyNode `json:"standby"`
}

// StandbyNode is a node that takes no sessions until it is promoted.
type StandbyNode struct {
	Node   Ref    `json:"node"`
	Reason string `json:"reason,omitempty"`
}

// SeatUse gives the licensed number and the usage of one kind of seat.
type SeatUse struct {
	Kind      string `json:"kind"`
	Owned     int    `json:"owned"`
	Taken     int    `json:"taken"`     // includes the returning seats
	Returning int    `json:"returning"` // no longer in use, but not yet available to other users
	Leased    int    `json:"leased"`    // reserved by nodes for use without a quorum
	Free      int    `json:"free"`      // includes seats that license tokens can buy; negative if too many are taken
}

// LicenseTwin is another cluster that has proved that it has the same license.
type LicenseTwin struct {
	Cluster string    `json:"cluster"` // UUID
	Name    string    `json:"name"`
	Born    time.Time `json:"born"`
	First   time.Time `json:"first"` // when the duplicate was first detected
	Last    time.Time `json:"last"`
}

// LicenseChange describes the effects of applying a license.
type LicenseChange struct {
	Meta
	Row                   // identifies the license that is current when the request ends
	Same    bool          `json:"same"`    // this license is already the current one
	Changes []AuditChange `json:"changes"` // changes to the terms and other properties
	Losses  []string      `json:"losses"`  // descriptions of what stops working
	License License       `json:"license"` // the resulting license
}

// LicenseEntry is a license that was applied, or the removal of one.
type LicenseEntry struct {
	Row
	Number  uint64        `json:"number"`
	Removed bool          `json:"removed,omitempty"`
	Serial  string        `json:"serial,omitempty"`
	Signer  string        `json:"signer,omitempty"`
	Terms   []LicenseTerm `json:"terms"`
	Until   time.Time     `json:"until,omitzero"`
	By      string        `json:"by"`
	At      time.Time     `json:"at"`
}

// LicenseFile is a license as it was applied.
type LicenseFile struct {
	Meta
	Row
	LicenseSpec
	// Withheld means that Control is omitted, because the caller lacks the license role or the node cannot decrypt it.
	Withheld bool `json:"control_withheld,omitempty"`
}

// States of seats.
const (
	SeatAssigned  = "assigned"  // assigned to a user who has no session
	SeatInUse     = "in_use"    // used by at least one session
	SeatReleased  = "released"  // withdrawn from its user, whose sessions continue
	SeatReturning = "returning" // unused, and available to other users from Seat.Free on
)

// Seat is a license seat that is not free.
type Seat struct {
	Meta
	Row
	Kind     string    `json:"kind"` // named, document, session or usage
	State    string    `json:"state"`
	User     string    `json:"user,omitempty"` // absent for an anonymous user
	Document string    `json:"document,omitempty"`
	Machine  string    `json:"machine,omitempty"` // the client address that last used it
	Sessions int       `json:"sessions"`
	Nodes    []Ref     `json:"nodes"`         // the nodes of the sessions that use the seat
	By       string    `json:"by,omitempty"`  // who assigned it, such as group:finance; absent if it was taken on first use
	Since    time.Time `json:"since"`         // when it was taken
	Used     time.Time `json:"used,omitzero"` // when the last session on a named or document seat ended, if any has
	Free     time.Time `json:"free,omitzero"` // when it becomes available again; usage seats have this even while in use
}

// SeatSpec is the body of POST /v1/seats. It requests a document seat if Document is set, and otherwise a named seat.
type SeatSpec struct {
	User     string `json:"user"`
	Document string `json:"document,omitempty"`
}

// MaxSeatList limits a file with the names for SeatHolders, in bytes. The request may be twice as large.
const MaxSeatList = 4 << 20

// SeatHolders is the body of POST /v1/seats/list. It is like a SeatSpec for each of the users.
type SeatHolders struct {
	Users    []string `json:"users"`
	Document string   `json:"document,omitempty"`
}

// AssignedSeats counts the different users of a SeatHolders.
type AssignedSeats struct {
	Meta
	Assigned int `json:"assigned"`
	Held     int `json:"held"` // those who had the seat already
}

// SeatGroup is a group whose members get named seats as they sign in.
type SeatGroup struct {
	Meta
	Row
	Group    string    `json:"group"`
	Users    int       `json:"users"`  // users who have a seat through the group, or had one before its removal
	InUse    int       `json:"in_use"` // how many of those users have a session
	By       string    `json:"by,omitempty"`
	At       time.Time `json:"at,omitzero"`
	Warnings []string  `json:"warnings,omitempty"` // set only in the response to PutSeatGroup
}

// SeatFilter narrows a list of seats; empty fields match all.
type SeatFilter struct {
	User      string
	Kind      string
	Node      string // with sessions on this node; name or ID
	Document  string
	Returning bool // only seats that were released or whose session has ended
}

// License returns the current license and its usage.
func (c *Client) License(ctx context.Context, opts ...Option) (License, error) {
	return c.get[License](ctx, "/v1/license", opts)
}

// CheckLicense says what a license would change, and changes nothing.
func (c *Client) CheckLicense(ctx context.Context, s LicenseSpec, opts ...Option) (LicenseChange, error) {
	return c.exchange[LicenseChange](ctx, http.MethodPost, "/v1/license/check", s, opts)
}

// ApplyLicense replaces the license. To detect concurrent changes, pass IfMatch with the etag from CheckLicense, or IfAbsent.
func (c *Client) ApplyLicense(ctx context.Context, s LicenseSpec, opts ...Option) (LicenseChange, error) {
	return c.exchange[LicenseChange](ctx, http.MethodPut, "/v1/license", s, opts)
}

// RemoveLicense removes the current license.
func (c *Client) RemoveLicense(ctx context.Context, opts ...Option) (License, error) {
	return c.exchange[License](ctx, http.MethodDelete, "/v1/license", nil, opts)
}

// LicenseHistory lists the licenses that were applied, and their removals, the newest first.
func (c *Client) LicenseHistory(ctx context.Context, opts ...Option) (List[LicenseEntry], error) {
	return c.get[List[LicenseEntry]](ctx, "/v1/license/history", opts)
}

// LicenseFile returns the current license file as it was applied.
func (c *Client) LicenseFile(ctx context.Context, opts ...Option) (LicenseFile, error) {
	return c.get[LicenseFile](ctx, "/v1/license/file", opts)
}

// Seats lists the seats that are taken, sorted by kind and then by user.
func (c *Client) Seats(ctx context.Context, f SeatFilter, opts ...Option) (List[Seat], error) {
	opts = append(opts[:len(opts):len(opts)], param("user", f.User), param("kind", f.Kind),
		param("node", f.Node), param("document", f.Document))
	if f.Returning {
		opts = append(opts, param("returning", "true"))
	}
	return c.get[List[Seat]](ctx, "/v1/seats", opts)
}

// AssignSeat gives a user a named seat, or one for a document.
func (c *Client) AssignSeat(ctx context.Context, s SeatSpec, opts ...Option) (Seat, error) {
	return c.exchange[Seat](ctx, http.MethodPost, "/v1/seats", s, opts)
}

// AssignSeats gives seats to all of some users, or to none.
func (c *Client) AssignSeats(ctx context.Context, l SeatHolders, opts ...Option) (AssignedSeats, error) {
	return c.exchange[AssignedSeats](ctx, http.MethodPost, "/v1/seats/list", l, opts)
}

// ReleaseSeat withdraws a user's seat for a document, or the user's named seat if document is "". The result says when the seat
// becomes available to others.
func (c *Client) ReleaseSeat(ctx context.Context, user, document string, opts ...Option) (Seat, error) {
	return c.exchange[Seat](ctx, http.MethodDelete, "/v1/seats/users/"+segment(user), nil,
		append(opts[:len(opts):len(opts)], param("document", document)))
}

// SeatGroups lists the groups whose members get named seats, sorted by group name.
func (c *Client) SeatGroups(ctx context.Context, opts ...Option) (List[SeatGroup], error) {
	return c.get[List[SeatGroup]](ctx, "/v1/seats/groups", opts)
}

// PutSeatGroup gives the members of a group named seats when they sign in.
func (c *Client) PutSeatGroup(ctx context.Context, group string, opts ...Option) (SeatGroup, error) {
	return c.exchange[SeatGroup](ctx, http.MethodPut, "/v1/seats/groups/"+segment(group), nil, opts)
}

// RemoveSeatGroup stops giving seats to a group's members, and releases the seats that they got through the group.
func (c *Client) RemoveSeatGroup(ctx context.Context, group string, opts ...Option) (SeatGroup, error) {
	return c.exchange[SeatGroup](ctx, http.MethodDelete, "/v1/seats/groups/"+segment(group), nil, opts)
}

// FreeDocument immediately frees all seats for a document that was deleted.
func (c *Client) FreeDocument(ctx context.Context, document string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/seats/documents/"+segment(document), nil, opts)
	return err
}
