package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"
)

// SeatKind is a kind of seat, or another quantity that a license limits.
type SeatKind string

// The kinds of seats, in the order in which a session tries them, followed by the other licensed quantities.
const (
	SeatNamed    SeatKind = "named"    // bound to a user
	SeatDocument SeatKind = "document" // bound to a user and a document
	SeatSession  SeatKind = "session"  // held by a session
	SeatUsage    SeatKind = "usage"    // a usage pass, which covers one session for an hour

	CountNodes  SeatKind = "nodes"
	CountTokens SeatKind = "token" // each is worth a named seat or ten passes, as in Qlik Sense
)

// SeatKinds returns the kinds of seats in the order in which a session tries them.
func SeatKinds() []SeatKind { return []SeatKind{SeatNamed, SeatDocument, SeatSession, SeatUsage} }

// Counted formats a quantity, such as "2 named seats".
func (k SeatKind) Counted(n int) string {
	one, many := string(k)+" seat", string(k)+" seats"
	switch k {
	case CountNodes:
		one, many = "active node", "active nodes"
	case CountTokens:
		one, many = "token", "tokens"
	case SeatUsage:
		one, many = "usage pass", "usage passes"
	}
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// License is a license that was applied. The row with the highest Number is in effect. A row without Text records that the previous
// license was removed.
type License struct {
	Meta
	Number uint64
	Text   string // the file, as it was read
	Serial string // as entered by the operator; not verified
	Signer string // public key that signed the file; empty if unsigned
	Terms  []Term
	Until  Stamp // when the whole license expires; 0 for never
	By     string
	At     Stamp
}

// Term is a quantity that a license grants for a period.
type Term struct {
	Kind  SeatKind
	Count int
	From  Stamp // 0 for no start date
	Until Stamp // exclusive; 0 for no end
}

// Owned is what a license grants at one moment.
type Owned struct {
	// Seats reports whether the license has any terms for seats. If it has none, seats are unlimited.
	Seats                                   bool
	Named, Document, Session, Usage, Tokens int
}

// Owned returns what the license grants at the given time.
func (l *License) Owned(at Stamp) Owned {
	var o Owned
	for _, t := range l.Terms {
		if t.Kind == CountNodes {
			continue
		}
		o.Seats = true
		if !l.Valid(at) || !t.Valid(at) {
			continue
		}
		switch t.Kind {
		case SeatNamed:
			o.Named += t.Count
		case SeatDocument:
			o.Document += t.Count
		case SeatSession:
			o.Session += t.Count
		case SeatUsage:
			o.Usage += t.Count
		case CountTokens:
			o.Tokens += t.Count
		}
	}
	return o
}

// Of returns the number of seats of a kind, excluding those that license tokens can buy.
func (o Owned) Of(k SeatKind) int {
	switch k {
	case SeatNamed:
		return o.Named
	case SeatDocument:
		return o.Document
	case SeatSession:
		return o.Session
	case SeatUsage:
		return o.Usage
	case CountTokens:
		return o.Tokens
	}
	return 0
}

// passesPerToken is how many usage passes a token is worth.
const passesPerToken = 10

// room returns how many more seats of a kind can be taken. It is Room for callers that have a pointer to the counts.
func (o Owned) room(k SeatKind, c *SeatCount) int {
	switch k {
	case SeatNamed:
		left := o.Tokens - tokensFor(c.Usage+c.LeasedUsage, o.Usage, passesPerToken)
		return o.Named + max(left, 0) - c.Named
	case SeatDocument:
		return o.Document - c.Document
	case SeatSession:
		return o.Session - c.Session - c.LeasedSession
	case SeatUsage:
		left := o.Tokens - tokensFor(c.Named, o.Named, 1)
		return o.Usage + passesPerToken*max(left, 0) - c.Usage - c.LeasedUsage
	}
	return 0
}

// Room returns how many more seats of a kind can be taken, given the usage in c. It is negative if usage exceeds the license.
func (o Owned) Room(k SeatKind, c SeatCount) int { return o.room(k, &c) }

// TokensTaken returns the number of license tokens spent on seats beyond the owned ones.
func (o Owned) TokensTaken(c SeatCount) int {
	return tokensFor(c.Named, o.Named, 1) + tokensFor(c.Usage+c.LeasedUsage, o.Usage, passesPerToken)
}

// tokensFor returns the number of tokens needed for the seats taken beyond the owned ones. each is the number of seats per token.
func tokensFor(taken, owned, each int) int { return (max(taken-owned, 0) + each - 1) / each }

// Valid reports whether the term applies at the given time, ignoring the expiry of the license as a whole.
func (t *Term) Valid(at Stamp) bool { return at >= t.From && (t.Until == 0 || at < t.Until) }

// Valid reports whether the license as a whole has not ended.
func (l *License) Valid(at Stamp) bool { return l.Until == 0 || at < l.Until }

// Nodes returns how many nodes with engines may be active. The minimum and the default is one. If no term is valid at the given
// time, the term nearest in time applies, so that an expired or future license does not deactivate nodes.
func (l *License) Nodes(at Stamp) int {
	limit, best := 1, Stamp(-1)
	for _, t := range l.Terms {
		if t.Kind != CountNodes {
			continue
		}
		var off Stamp // distance in time from the term's period
		switch {
		case at < t.From:
			off = t.From - at
		case !t.Valid(at):
			off = at - t.Until + 1
		}
		if best < 0 || off < best {
			limit, best = max(t.Count, 1), off
		}
	}
	return limit
}

// Ends returns when the next currently valid part of the license expires without an equal or larger successor, or 0 for never.
func (l *License) Ends(at Stamp) Stamp {
	if !l.Valid(at) {
		return 0
	}
	next := l.Until
	for _, t := range l.Terms {
		if end := l.EndOf(t); t.Valid(at) && end != 0 && (next == 0 || end < next) {
			next = end
		}
	}
	return next
}

// EndOf returns when a term expires, extended by any following terms that grant at least as much. It returns 0 for never.
func (l *License) EndOf(t Term) Stamp {
	for t.Until != 0 {
		i := slices.IndexFunc(l.Terms, func(n Term) bool { return n.Kind == t.Kind && n.Count >= t.Count && n.Valid(t.Until) })
		if i < 0 {
			break
		}
		t.Until = l.Terms[i].Until // The loop ends, because that term is still valid when t expires, and so ends later.
	}
	return t.Until
}

// Begins returns when the license's first term starts. It returns 0 if a term has already started or there are no terms.
func (l *License) Begins(at Stamp) Stamp {
	var first Stamp
	for _, t := range l.Terms {
		if t.From <= at {
			return 0
		}
		if first == 0 || t.From < first {
			first = t.From
		}
	}
	return first
}

// Standing is the validity status of a license.
type Standing string

// The statuses that License.Standing returns.
const (
	LicenseNone    Standing = "none"
	LicenseValid   Standing = "valid"
	LicenseEnding  Standing = "ending" // part of the license expires within LicenseWarning
	LicenseExpired Standing = "expired"
	LicenseEarly   Standing = "not_yet_valid"
)

// LicenseWarning is how far in advance operators are warned of an expiry.
const LicenseWarning = 30 * 24 * time.Hour

// Standing returns the license's status at the given time. It returns LicenseNone if l is nil.
func (l *License) Standing(at Stamp) Standing {
	switch {
	case l == nil:
		return LicenseNone
	case l.Begins(at) != 0:
		return LicenseEarly
	case !l.Valid(at), len(l.Terms) > 0 && !anyValid(l.Terms, at):
		return LicenseExpired
	}
	if ends := l.Ends(at); ends != 0 && ends <= at.Add(LicenseWarning) {
		return LicenseEnding
	}
	return LicenseValid
}

func anyValid(terms []Term, at Stamp) bool {
	for i := range terms {
		if terms[i].Valid(at) {
			return true
		}
	}
	return false
}

// licenseOf returns the current license, or nil.
func licenseOf(txn *memdb.Txn) *License {
	raw, err := txn.Last(tableLicense, indexID)
	if err != nil {
		panic(err)
	}
	if l, _ := raw.(*License); l != nil && l.Text != "" {
		return l
	}
	return nil
}

// License returns the current license, or nil.
func (v View) License() *License { return licenseOf(v.txn) }

// Licenses returns the license history, oldest first. A row without Text records a removal.
func (v View) Licenses() []*License { return all[*License](v.txn, tableLicense) }

// LicenseSecret is the name of the secret that holds the confidential values supplied with the license.
const LicenseSecret = "license"

// MaxLicenseTerms is the maximum number of terms in a license.
const MaxLicenseTerms = 64

// ApplyLicense replaces the license, or removes it if Text is empty. The proposer parses the file and puts the result in the
// command, because different versions of usher might parse it differently.
type ApplyLicense struct {
	Text   string
	Serial string
	Signer string
	Terms  []Term
	Until  Stamp
	KeyID  uint64 // the data key that encrypts Sealed
	Sealed []byte // see LicenseSecret; empty if Text is empty
	If     Match  // condition on the previous license row
}

func (*ApplyLicense) kind() Kind { return KindApplyLicense }
func (c *ApplyLicense) auditSummary() (string, string) {
	if c.Text == "" {
		return "license", "none"
	}
	terms := make([]string, len(c.Terms))
	for i, t := range c.Terms {
		terms[i] = fmt.Sprintf("%s %d", t.Kind, t.Count)
	}
	return "license", clip(strings.Join(terms, ", "), 256)
}

func (c *ApplyLicense) apply(t *tx) *Error {
	if err := c.check(); err != nil {
		return err
	}
	all := all[*License](t.txn, tableLicense)
	row := &License{
		Meta: t.fresh(), Number: 1, Text: c.Text, Serial: c.Serial, Signer: c.Signer,
		Terms: c.Terms, Until: c.Until, By: t.actor.String(), At: t.now,
	}
	var last Meta
	if n := len(all); n > 0 {
		row.Number, last = all[n-1].Number+1, all[n-1].Meta
	}
	if err := match(c.If, last, "the license"); err != nil {
		return err
	}
	old := licenseOf(t.txn)
	if c.Text == "" {
		if old == nil {
			return refuse(CodeNotFound, "there is no license")
		}
		t.dropSecret(LicenseSecret)
	} else {
		if get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil {
			return refuse(CodeConflict, "data key %d has just been replaced: try again", c.KeyID)
		}
		t.putSecret(LicenseSecret, c.KeyID, c.Sealed)
	}
	t.withoutChanges(func() {
		if len(all) >= maxLicenses {
			t.del(tableLicense, all[0])
		}
		t.put(tableLicense, row)
	})
	t.recordLicense(old, row)
	for _, twin := range collect(each[*LicenseTwin](t.txn, tableTwins)) {
		t.del(tableTwins, twin)
	}
	return nil
}

// recordLicense adds the difference from the former license, nil for none, to the audit. recordChange cannot do it,
// because each license has a row of its own.
func (t *tx) recordLicense(old, row *License) {
	switch {
	case !t.recordsChanges:
	case old == nil:
		t.addChanges(nil, row)
	default:
		t.addChanges(old, row)
	}
}

func (c *ApplyLicense) check() *Error {
	if c.Text == "" {
		if len(c.Terms)+len(c.Sealed) > 0 {
			return refuse(CodeInvalid, "a request to remove the license cannot contain terms")
		}
		return nil
	}
	if len(c.Serial) > MaxNameBytes || len(c.Signer) > MaxNameBytes ||
		len(c.Terms) > MaxLicenseTerms || len(c.Sealed) == 0 || len(c.Sealed) > MaxSecretBytes {
		return refuse(CodeInvalid, "the license has too many terms, or its serial is longer than %d bytes", MaxNameBytes)
	}
	for _, term := range c.Terms {
		switch term.Kind {
		case SeatNamed, SeatDocument, SeatSession, SeatUsage, CountNodes, CountTokens:
		default:
			return refuse(CodeInvalid, "unknown kind of license term %q", clip(string(term.Kind), 32))
		}
		if term.Count < 0 || term.Count > maxCount || term.Until != 0 && term.Until <= term.From {
			return refuse(CodeInvalid, "%s %d from %d to %d makes no sense", term.Kind, term.Count, term.From, term.Until)
		}
	}
	return nil
}

// maxCount is the maximum Count of a term.
const maxCount = 10_000_000

func (t *tx) dropSecret(name string) {
	if s := get[*Secret](t.txn, tableSecrets, name); s != nil {
		t.del(tableSecrets, s)
	}
}
