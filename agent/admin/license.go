package admin

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func showLicense(c *call) (api.License, error) {
	v, err := c.read()
	if err != nil {
		return api.License{}, err
	}
	return currentLicense(v, c.now()), nil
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
	if err := checkSigner(v.List("license.trusted_keys"), f.Signer); err != nil {
		return parsedLicense{}, err
	}
	aliases, err := license.ParseAliases(v.List("license.aliases"))
	if err != nil {
		return parsedLicense{}, invalid("setting license.aliases: "+err.Error(), "correct the setting, then apply the license again")
	}
	terms, err := f.Accept(aliases, now)
	if err != nil {
		return parsedLicense{}, malformedLicense(err)
	}
	if len(terms) > fsm.MaxLicenseTerms {
		return parsedLicense{}, malformedLicense(fmt.Errorf("the license has %d terms, but at most %d are supported", len(terms), fsm.MaxLicenseTerms))
	}
	if strings.ContainsFunc(in.Serial+in.Control, func(r rune) bool { return r < ' ' || r == 0x7f }) || len(in.Serial) > fsm.MaxNameBytes || len(in.Control) > fsm.MaxNameBytes {
		return parsedLicense{}, invalid(fmt.Sprintf("the serial number and the control number must each be at most %d printable bytes", fsm.MaxNameBytes), "")
	}
	o := parsedLicense{row: fsm.License{Text: f.Export(), Serial: in.Serial, Signer: f.Signer, Until: endStamp(f.Until())}, lines: f.Text, control: in.Control}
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
	return invalid("the license cannot be read, and nothing was changed:\n"+err.Error(), "correct the file, or request a new one; docs/licensing.md describes the format")
}

// checkSigner checks a signer against the trusted keys. signer is "" if the file is not signed.
func checkSigner(keys []string, signer string) error {
	switch {
	case signer == "" && len(keys) > 0:
		return invalid("the license is not signed, but license.trusted_keys requires a signature", "ask for a signed file, or see usher setting get license.trusted_keys")
	case signer != "" && !slices.Contains(keys, signer):
		return invalid("the license is signed by a key that the cluster does not trust: "+signer,
			"if it is the key of your license's vendor: usher setting set license.trusted_keys "+strings.Join(append(keys, signer), ","))
	}
	return nil
}

// lastLicenseChange returns the latest license row as the precondition for the next change. It returns fsm.Absent if there has
// never been a license.
func lastLicenseChange(v fsm.View) (fsm.Match, fsm.Meta) {
	if all := v.Licenses(); len(all) > 0 {
		last := all[len(all)-1].Meta
		return fsm.Match(last.Modified), last
	}
	return fsm.Absent, fsm.Meta{}
}

func checkLicense(c *call, in api.LicenseSpec) (api.LicenseChange, error) {
	v, err := c.read()
	if err != nil {
		return api.LicenseChange{}, err
	}
	o, err := parseLicense(v, in, c.now())
	if err != nil {
		return api.LicenseChange{}, err
	}
	return c.compareLicense(v, o), nil
}

func (c *call) compareLicense(v fsm.View, o parsedLicense) api.LicenseChange {
	out := licenseChange(c.clusterState(v), &o.row)
	out.Same = c.isCurrentLicense(v, o)
	return out
}

// isCurrentLicense reports whether o equals the current license. If this node cannot decrypt the stored control number, it returns
// false.
func (c *call) isCurrentLicense(v fsm.View, o parsedLicense) bool {
	l := v.License()
	if l == nil || l.Text != o.row.Text || l.Serial != o.row.Serial || l.Until != o.row.Until || !slices.Equal(l.Terms, o.row.Terms) {
		return false
	}
	control, err := c.controlNumber()
	return err == nil && control == o.control
}

// controlNumber decrypts the control number of the current license.
func (c *call) controlNumber() (string, error) {
	plain, err := c.s.cfg.Open(fsm.LicenseSecret)
	if err != nil {
		return "", err
	}
	var sealed license.Sealed
	if err := json.Unmarshal(plain, &sealed); err != nil {
		return "", fmt.Errorf("decode the license's secret: %w", err)
	}
	return sealed.Control, nil
}

func applyLicense(c *call, in api.LicenseSpec) (api.LicenseChange, error) {
	v, err := c.read()
	if err != nil {
		return api.LicenseChange{}, err
	}
	o, err := parseLicense(v, in, c.now())
	if err != nil {
		return api.LicenseChange{}, err
	}
	out := c.compareLicense(v, o)
	base, _ := lastLicenseChange(v)
	if c.condition.given {
		base = c.condition.match
	}
	if out.Same && fmt.Sprint(base) == out.Etag {
		return out, nil
	}
	keyID, sealed, err := c.sealLicense(v, o)
	if err != nil {
		return api.LicenseChange{}, err
	}
	cmd := &fsm.ApplyLicense{Text: o.row.Text, Serial: o.row.Serial, Signer: o.row.Signer, Terms: o.row.Terms, Until: o.row.Until, KeyID: keyID, Sealed: sealed, If: base}
	if _, err := c.propose(cmd); err != nil {
		return api.LicenseChange{}, err
	}
	c.awaitOthers(c.view.Revision())
	_, last := lastLicenseChange(c.view)
	out.Row, out.Same, out.License = rowOf(last), false, currentLicense(c.view, c.now())
	return out, nil
}

// sealLicense encrypts the confidential part of a license.
func (c *call) sealLicense(v fsm.View, o parsedLicense) (keyID uint64, sealed []byte, err error) {
	if n := v.Node(c.self()); n != nil && n.Class == peer.ClassEdge {
		return 0, nil, problem(http.StatusServiceUnavailable, api.CodeInternal, "this node has no keys to encrypt the license", "use --address to apply it on a node that is not an edge node")
	}
	key, err := license.ProofKey(o.row.Serial, o.control, o.lines)
	if err != nil {
		return 0, nil, fmt.Errorf("derive the license's proof key: %w", err)
	}
	plain, err := json.Marshal(license.Sealed{Control: o.control, Key: key})
	if err != nil {
		return 0, nil, fmt.Errorf("encode the license's secret: %w", err)
	}
	return c.s.cfg.Seal(fsm.LicenseSecret, plain)
}

func removeLicense(c *call, _ api.Nothing) (api.License, error) {
	if _, err := c.propose(&fsm.ApplyLicense{If: c.condition.match}); err != nil {
		return api.License{}, err
	}
	return currentLicense(c.view, c.now()), nil
}

func licenseHistory(c *call) (api.List[api.LicenseEntry], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.LicenseEntry]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.LicenseEntry]{}, err
	}
	all := v.Licenses()
	slices.Reverse(all)
	newestFirst := func(l *fsm.License) string { return fmt.Sprintf("%020d", ^l.Number) }
	return listOf(w, all, newestFirst, func(l *fsm.License) api.LicenseEntry {
		return api.LicenseEntry{
			Row: rowOf(l.Meta), Number: l.Number, Removed: l.Text == "", Serial: l.Serial, Signer: l.Signer,
			Terms: termsOf(v, l, fsm.StampOf(c.now())), Until: l.Until.Time(), By: l.By, At: l.At.Time(),
		}
	}), nil
}

func showLicenseFile(c *call) (api.LicenseFile, error) {
	v, err := c.read()
	if err != nil {
		return api.LicenseFile{}, err
	}
	l := v.License()
	if l == nil {
		return api.LicenseFile{}, notFound("there is no license")
	}
	out := api.LicenseFile{Row: rowOf(l.Meta), LicenseSpec: api.LicenseSpec{Text: l.Text, Serial: l.Serial}, Withheld: true}
	if c.caller.role.Includes(fsm.RoleLicense) {
		out.Control, err = c.controlNumber()
		out.Withheld = err != nil // The file is still useful without the control number.
	}
	return out, nil
}

// licenseChange lists what another license would change, and what would be lost.
func licenseChange(s clusterState, next *fsm.License) api.LicenseChange {
	v, now := s.view, s.now.Time()
	is, will := licenseOf(v, v.License(), now), licenseOf(v, next, now)
	out := api.LicenseChange{Changes: []api.AuditChange{}, License: will}
	if _, last := lastLicenseChange(v); last.Modified != 0 {
		out.Row = rowOf(last)
	}
	before, after := licenseFacts(is), licenseFacts(will)
	for i := range before {
		if before[i][1] != after[i][1] {
			out.Changes = append(out.Changes, api.AuditChange{Field: before[i][0], Before: before[i][1], After: after[i][1]})
		}
	}
	out.Losses = licenseLosses(s, next)
	if next.Standing(s.now) == fsm.LicenseEnding {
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
func licenseLosses(s clusterState, next *fsm.License) []string {
	v, at := s.view, s.now
	out := []string{}
	if is := next.Standing(at); is == fsm.LicenseExpired || is == fsm.LicenseEarly {
		out = append(out, licenseStateText(next, at.Time()))
	}
	if text := s.nodesOverLimitText(next.Nodes(at)); text != "" {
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
	out = append(out, overcommittedSeats(has, count)...)
	had := fsm.Owned{}
	if l := v.License(); l != nil {
		had = l.Owned(at)
	}
	total := has.Tokens
	for _, k := range fsm.SeatKinds() {
		total += has.Of(k)
		bought := has.Tokens > 0 && (k == fsm.SeatNamed || k == fsm.SeatUsage)
		if had.Of(k) > 0 && has.Of(k) == 0 && !bought && has.Room(k, count) == 0 {
			out = append(out, fmt.Sprintf("%s: the license no longer has any", k.Counted(had.Of(k))))
		}
	}
	if open := countsOf(s).Sessions; !had.Seats && open > total {
		out = append(out, fmt.Sprintf("sessions will need seats: %d sessions are open, and the license has %d seats", open, total))
	}
	return out
}
