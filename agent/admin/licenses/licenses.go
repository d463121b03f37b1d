// Package licenses serves the routes for the license and its seats.
package licenses

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Overview *overview.Service
	Seal     func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	Open     func(name string) ([]byte, error)
}

type handlers struct {
	Deps
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	return h.licenseRoutes()
}

func (h *handlers) licenseRoutes() []rest.Route {
	const seats = fsm.InLicense | fsm.InSeats | fsm.InNodes | fsm.InSettings
	return []rest.Route{
		rest.ShowRoute("/v1/license", fsm.RoleViewer, "Show the license and its usage",
			showLicense, rest.WithFallback, rest.WithTables(seats)),
		rest.WriteRoute(http.MethodPut, "/v1/license", fsm.KindApplyLicense, "Apply a license", h.applyLicense, rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, "/v1/license", fsm.KindApplyLicense, "Remove the license", removeLicense, rest.WithPreview, rest.WithCondition),
		rest.ActionRoute(http.MethodPost, "/v1/license/check", fsm.RoleLicense, "Preview what a license would change, without applying it",
			h.checkLicense),
		rest.ListRoute("/v1/license/history", fsm.RoleViewer, "List the licenses that were applied, newest first",
			licenseHistory, rest.WithTables(fsm.InLicense)),
		rest.ShowRoute("/v1/license/file", fsm.RoleViewer, "Show the license file; the control number requires the license role",
			h.showLicenseFile, rest.WithTables(fsm.InLicense)),
		rest.ReadRoute("/v1/seats", fsm.RoleViewer, "List the seats in use, by kind and user", listSeats, rest.WithFallback,
			rest.WithTables(seats), rest.WithPages, rest.WithQuery("user", "only those of this user"), rest.WithQuery("kind",
				"only named, document, session or usage"), rest.WithQuery("node", "only those with sessions on this node"),
			rest.WithQuery("document", "only those for this document"),
			rest.WithQuery("returning", "only those that were released, or whose session has ended")),
		rest.ShowRoute("/v1/seats/days", fsm.RoleViewer, "Count the currently assigned seats by day of assignment, latest first",
			listSeatDays, rest.WithFallback, rest.WithTables(seats)),
		rest.WriteRoute(http.MethodPost, "/v1/seats", fsm.KindAssignSeat, "Assign a named seat or a document seat to a user",
			assignSeat, rest.WithCreated),
		rest.WriteRoute(http.MethodPost, "/v1/seats/list", fsm.KindAssignSeats, "Assign seats to all of some users, or to none", assignSeats,
			rest.WithMaxBody(2*api.MaxSeatList)),
		rest.WriteRoute(http.MethodDelete, "/v1/seats/users/{user}", fsm.KindReleaseSeat, "Release a user's seat; open sessions continue",
			releaseSeat, rest.WithCondition, rest.WithQuery("document", "release the seat for this document instead of the named seat")),
		rest.ListRoute("/v1/seats/groups", fsm.RoleViewer, "List the groups whose members get named seats",
			listSeatGroups, rest.WithFallback, rest.WithTables(fsm.InLicense|fsm.InSeats)),
		rest.WriteRoute(http.MethodPut, "/v1/seats/groups/{group}", fsm.KindPutSeatGroup,
			"Give members of a group named seats when they sign in", putSeatGroup),
		rest.WriteRoute(http.MethodDelete, "/v1/seats/groups/{group}", fsm.KindPutSeatGroup,
			"Stop giving seats to a group's members, and release the seats they got through it; open sessions continue", removeSeatGroup),
		rest.WriteRoute(http.MethodDelete, "/v1/seats/documents/{document}", fsm.KindFreeDocument,
			"Free all seats for a document that was deleted, without quarantine", freeDocument),
	}
}

func showLicense(c *rest.Call, v fsm.View) (api.License, error) {
	return currentLicense(v, c.Now()), nil
}

// parsedLicense is a parsed and validated license file.
type parsedLicense struct {
	row     fsm.License // as it would be stored
	lines   string      // the text without the signature
	control string
}

// parseLicense parses a license according to the cluster's settings. It rejects malformed lines and untrusted signers.
func parseLicense(v fsm.View, in api.LicenseSpec, now time.Time) (parsedLicense, error) {
	f, err := license.Parse([]byte(in.Text))
	if err != nil {
		return parsedLicense{}, malformedLicense(err)
	}
	if err := checkSigner(fsm.LicenseTrustedKeys.In(v), f.Signer); err != nil {
		return parsedLicense{}, err
	}
	aliases, err := license.ParseAliases(fsm.LicenseAliases.In(v))
	if err != nil {
		return parsedLicense{}, rest.Invalid("setting license.aliases: "+err.Error(), "correct the setting, then apply the license again")
	}
	terms, err := f.Accept(aliases, now)
	if err != nil {
		return parsedLicense{}, malformedLicense(err)
	}
	if len(terms) > fsm.MaxLicenseTerms {
		return parsedLicense{}, malformedLicense(fmt.Errorf("the license has %d terms, but at most %d are supported", len(terms),
			fsm.MaxLicenseTerms))
	}
	if strings.ContainsFunc(in.Serial+in.Control, func(r rune) bool { return r < ' ' || r == 0x7f }) || len(in.Serial) > fsm.MaxNameBytes ||
		len(in.Control) > fsm.MaxNameBytes {
		return parsedLicense{}, rest.Invalid(fmt.Sprintf("the serial number and the control number must each be at most %d printable bytes",
			fsm.MaxNameBytes), "")
	}
	o := parsedLicense{
		row: fsm.License{Text: f.Export(), Serial: in.Serial, Signer: f.Signer, Until: endStamp(f.Until())}, lines: f.Text,
		control: in.Control,
	}
	o.row.Terms = fsmTerms(terms)
	return o, nil
}

func fsmTerms(terms []license.Term) []fsm.Term {
	var out []fsm.Term
	for _, t := range terms {
		out = append(out, fsm.Term{Kind: fsm.SeatKind(t.Kind), Count: t.Count, From: fsm.StampOf(t.From), Until: endStamp(t.Until)})
	}
	return out
}

// endStamp converts an expiry time to a stamp. Stamp 0 means "never", so the one time that maps to 0 is moved by a nanosecond.
func endStamp(t time.Time) fsm.Stamp {
	s := fsm.StampOf(t)
	if s == 0 && !t.IsZero() {
		return 1
	}
	return s
}

func malformedLicense(err error) *api.Problem {
	const page = "docs/reference/qlik.md#license-files"
	return rest.Invalid("the license cannot be read, and nothing was changed:\n"+err.Error(),
		"correct the file, or request a new one; "+page+" describes the format").With(api.Action{Page: page})
}

// checkSigner checks a signer against the trusted keys. signer is "" if the file is not signed.
func checkSigner(keys []string, signer string) error {
	switch {
	case signer == "" && len(keys) > 0:
		return rest.Invalid("the license is not signed, but license.trusted_keys requires a signature",
			"ask for a signed file, or see usher setting get license.trusted_keys")
	case signer != "" && !slices.Contains(keys, signer):
		return rest.Invalid("the license is signed by a key that the cluster does not trust: "+signer,
			"if it is the key of your license's vendor: usher setting set license.trusted_keys "+strings.Join(append(keys, signer), ",")).
			With(api.Action{Command: "setting set", Name: "license.trusted_keys"})
	}
	return nil
}

func (h *handlers) checkLicense(c *rest.Call, in api.LicenseSpec) (api.LicenseChange, error) {
	v, err := c.Read()
	if err != nil {
		return api.LicenseChange{}, err
	}
	o, err := parseLicense(v, in, c.Now())
	if err != nil {
		return api.LicenseChange{}, err
	}
	return h.compareLicense(v, o), nil
}

func (h *handlers) compareLicense(v fsm.View, o parsedLicense) api.LicenseChange {
	out := licenseChange(h.Overview.State(v), &o.row)
	out.Same = h.isCurrentLicense(v, o)
	return out
}

// isCurrentLicense reports whether o equals the current license. If this node cannot decrypt the stored control number, it returns
// false.
func (h *handlers) isCurrentLicense(v fsm.View, o parsedLicense) bool {
	l := v.License()
	if l == nil || l.Text != o.row.Text || l.Serial != o.row.Serial || l.Until != o.row.Until || !slices.Equal(l.Terms, o.row.Terms) {
		return false
	}
	control, err := h.controlNumber()
	return err == nil && control == o.control
}

// controlNumber decrypts the control number of the current license.
func (h *handlers) controlNumber() (string, error) {
	plain, err := h.Open(fsm.LicenseSecret)
	if err != nil {
		return "", err
	}
	var sealed license.Sealed
	if err := json.Unmarshal(plain, &sealed); err != nil {
		return "", fmt.Errorf("decode the license's secret: %w", err)
	}
	return sealed.Control, nil
}

func (h *handlers) applyLicense(c *rest.Call, in api.LicenseSpec) (api.LicenseChange, error) {
	v, err := c.Read()
	if err != nil {
		return api.LicenseChange{}, err
	}
	o, err := parseLicense(v, in, c.Now())
	if err != nil {
		return api.LicenseChange{}, err
	}
	out := h.compareLicense(v, o)
	base, _ := rest.LastLicenseChange(v)
	if c.Condition.Given {
		base = c.Condition.Match
	}
	if out.Same && fmt.Sprint(base) == out.Etag {
		return out, nil
	}
	keyID, sealed, err := h.sealLicense(c, v, o)
	if err != nil {
		return api.LicenseChange{}, err
	}
	cmd := &fsm.ApplyLicense{
		Text: o.row.Text, Serial: o.row.Serial, Signer: o.row.Signer, Terms: o.row.Terms, Until: o.row.Until, KeyID: keyID, Sealed: sealed,
		If: base,
	}
	if _, err := c.Propose(cmd); err != nil {
		return api.LicenseChange{}, err
	}
	awaitOthers(c, c.View.Revision())
	_, last := rest.LastLicenseChange(c.View)
	out.Row, out.Same, out.License = rest.RowOf(last), false, currentLicense(c.View, c.Now())
	return out, nil
}

// sealLicense encrypts the confidential part of a license.
func (h *handlers) sealLicense(c *rest.Call, v fsm.View, o parsedLicense) (keyID uint64, sealed []byte, err error) {
	if n := v.Node(c.Self()); n != nil && n.Class == peer.ClassEdge {
		return 0, nil, rest.NewProblem(http.StatusServiceUnavailable, api.CodeInternal, "this node has no keys to encrypt the license",
			"use --address to apply it on a node that is not an edge node")
	}
	key, err := license.ProofKey(o.row.Serial, o.control, o.lines)
	if err != nil {
		return 0, nil, fmt.Errorf("derive the license's proof key: %w", err)
	}
	plain, err := json.Marshal(license.Sealed{Control: o.control, Key: key})
	if err != nil {
		return 0, nil, fmt.Errorf("encode the license's secret: %w", err)
	}
	return h.Seal(fsm.LicenseSecret, plain)
}

func removeLicense(c *rest.Call, _ api.Nothing) (api.License, error) {
	c.Caution(safeguard.LicenseRemoval(c.Locale(), c.Backend().View())...)
	if _, err := c.Propose(&fsm.ApplyLicense{If: c.Condition.Match}); err != nil {
		return api.License{}, err
	}
	return currentLicense(c.View, c.Now()), nil
}

func licenseHistory(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.LicenseEntry], error) {
	all := v.Licenses()
	slices.Reverse(all)
	newestFirst := func(l *fsm.License) string { return fmt.Sprintf("%020d", ^l.Number) }
	return rest.ListOf(w, all, newestFirst, func(l *fsm.License) api.LicenseEntry {
		return api.LicenseEntry{
			Row: rest.RowOf(l.Meta), Number: l.Number, Removed: l.Text == "", Serial: l.Serial, Signer: l.Signer,
			Terms: termsOf(v, l, fsm.StampOf(c.Now())), Until: l.Until.Time(), By: l.By, At: l.At.Time(),
		}
	}), nil
}

func (h *handlers) showLicenseFile(c *rest.Call, v fsm.View) (api.LicenseFile, error) {
	l := v.License()
	if l == nil {
		return api.LicenseFile{}, rest.NotFound("there is no license")
	}
	out := api.LicenseFile{Row: rest.RowOf(l.Meta), LicenseSpec: api.LicenseSpec{Text: l.Text, Serial: l.Serial}, Withheld: true}
	if c.Caller.Role.Includes(fsm.RoleLicense) {
		var err error
		out.Control, err = h.controlNumber()
		out.Withheld = err != nil // The file is still useful without the control number.
	}
	return out, nil
}

// licenseChange lists what another license would change, and what would be lost.
func licenseChange(s overview.State, next *fsm.License) api.LicenseChange {
	v, now := s.View, s.Now.Time()
	is, will := licenseOf(v, v.License(), now), licenseOf(v, next, now)
	out := api.LicenseChange{Changes: []api.AuditChange{}, License: will}
	if _, last := rest.LastLicenseChange(v); last.Modified != 0 {
		out.Row = rest.RowOf(last)
	}
	before, after := licenseFacts(is), licenseFacts(will)
	for i := range before {
		if before[i][1] != after[i][1] {
			out.Changes = append(out.Changes, api.AuditChange{Field: before[i][0], Before: before[i][1], After: after[i][1]})
		}
	}
	out.Losses = licenseLosses(s, next)
	if next.Standing(s.Now) == fsm.LicenseEnding {
		out.License.Notes = append(out.License.Notes, licenseStateText(next, now))
	}
	out.License.Notes = append(out.License.Notes, slices.Concat(licenseHints(will), fileNotes(next))...)
	return out
}

// licenseFacts returns the properties by which licenses are compared, as name and value pairs in a fixed order.
func licenseFacts(l api.License) [][2]string {
	const any = "no limit"
	nodes, end := any, ""
	if l.Nodes.Limit > 0 {
		nodes = strconv.Itoa(l.Nodes.Limit)
	}
	if !l.Until.IsZero() {
		end = l.Until.Format(time.RFC3339)
	}
	out := [][2]string{{"standing", l.Standing}, {"until", end}, {"serial", l.Serial}, {"signer", l.Signer}, {"nodes", nodes}}
	owned := map[string]int{}
	for _, u := range l.Seats {
		owned[u.Kind] = u.Owned
	}
	for _, k := range append(fsm.SeatKinds(), fsm.CountTokens) {
		text := any
		if l.Limited {
			text = strconv.Itoa(owned[string(k)])
		}
		out = append(out, [2]string{string(k), text})
	}
	return out
}

// licenseLosses describes what would stop working under the license next.
func licenseLosses(s overview.State, next *fsm.License) []string {
	v, at := s.View, s.Now
	out := []string{}
	if is := next.Standing(at); is == fsm.LicenseExpired || is == fsm.LicenseEarly {
		out = append(out, licenseStateText(next, at.Time()))
	}
	if text := nodesOverLimitText(s, next.Nodes(at)); text != "" {
		out = append(out, text)
	}
	has := next.Owned(at)
	if !has.Seats {
		return out
	}
	if text := unusableSeatsText(v, has); text != "" {
		out = append(out, text)
	}
	count := v.SeatCount(at)
	out = append(out, node.Texts(overcommittedSeats(has, count))...)
	had := fsm.Owned{}
	if l := v.License(); l != nil {
		had = l.Owned(at)
	}
	total := has.Tokens
	for _, k := range fsm.SeatKinds() {
		total += has.Of(k)
		// Tokens can buy named and usage seats, so those kinds are not lost if the license has tokens.
		bought := has.Tokens > 0 && (k == fsm.SeatNamed || k == fsm.SeatUsage)
		if had.Of(k) > 0 && has.Of(k) == 0 && !bought && has.Room(k, count) == 0 {
			out = append(out, fmt.Sprintf("%s: the license no longer has any", k.Counted(had.Of(k))))
		}
	}
	if open := sessionsWithSeats(s); !had.Seats && open > total {
		out = append(out, fmt.Sprintf("sessions will need seats: %d sessions are open, and the license has %d", open, total))
	}
	return out
}

// sessionsWithSeats counts the open sessions that would take a seat.
func sessionsWithSeats(s overview.State) (open int) {
	for _, n := range s.Nodes() {
		isLost := !n.Status.Running() // Its sessions have moved.
		for _, e := range n.Engines {
			if !isLost && s.View.TakesSeats(e.Name) {
				open += e.Sessions
			}
		}
	}
	return open
}

// The timeout and polling interval of awaitOthers.
const (
	othersWait  = 2 * time.Second
	othersPause = 5 * time.Millisecond
)

// awaitOthers waits briefly until every live node has reached a revision, because each door opens sessions based on its local
// state.
func awaitOthers(c *rest.Call, revision uint64) {
	ctx, cancel := context.WithTimeout(c.BoundedContext(), othersWait)
	defer cancel()
	var all sync.WaitGroup
	for _, p := range c.Backend().Peers() {
		if p.ID == c.Self() || p.Status != peer.StatusAlive {
			continue
		}
		all.Go(func() {
			for {
				if at, err := c.Peers().Boot(ctx, p.ID, 0); err != nil || at.Revision >= revision {
					return
				}
				select {
				case <-time.After(othersPause):
				case <-ctx.Done():
					return
				}
			}
		})
	}
	all.Wait()
}
