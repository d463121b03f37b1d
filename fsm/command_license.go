package fsm

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"
)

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
	row := &License{Meta: t.fresh(), Number: 1, Text: c.Text, Serial: c.Serial, Signer: c.Signer, Terms: c.Terms, Until: c.Until, By: t.actor.String(), At: t.now}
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
			return refuse(CodeConflict, "data key %d was replaced meanwhile: try again", c.KeyID)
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
			return refuse(CodeInvalid, "no license has no terms")
		}
		return nil
	}
	if len(c.Serial) > MaxNameBytes || len(c.Signer) > MaxNameBytes || len(c.Terms) > MaxLicenseTerms || len(c.Sealed) == 0 || len(c.Sealed) > MaxSecretBytes {
		return refuse(CodeInvalid, "the license has too many terms, or its serial is longer than %d bytes", MaxNameBytes)
	}
	for _, term := range c.Terms {
		switch term.Kind {
		case SeatNamed, SeatDocument, SeatSession, SeatUsage, CountNodes, CountTokens:
		default:
			return refuse(CodeInvalid, "a license does not count %q", clip(string(term.Kind), 32))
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

// LicenseTwin is another cluster that has proved that it holds the same license.
type LicenseTwin struct {
	Meta
	Cluster string // UUID
	Name    string
	Born    Stamp
	First   Stamp // time of the first proof
	Last    Stamp // time of the latest proof
	// Authority is the SHA-256 of the other cluster's CA certificate. It authenticates that cluster when it reports that it no
	// longer has the license.
	Authority []byte
}

// Before reports whether the other cluster is the older one, so that ours yields to it.
func (w *LicenseTwin) Before(own *Cluster) bool {
	return w.Born < own.Born || w.Born == own.Born && w.Cluster < own.UUID
}

const (
	maxTwins = 100
	// twinMemory is how long a proof stays valid unless it is repeated.
	twinMemory = 24 * time.Hour
	// TwinGrace is how long two clusters may share a license before license.duplicate is enforced.
	TwinGrace = 10 * time.Minute
)

// ReportTwin records that another cluster has proved that it holds our license or, if Gone is set, that it no longer does.
type ReportTwin struct {
	Node      string
	License   uint64 // License.Number of our license that the report refers to
	Cluster   string
	Name      string
	Born      Stamp
	Gone      bool
	Authority []byte // see LicenseTwin
}

func (*ReportTwin) kind() Kind { return KindReportTwin }
func (c *ReportTwin) auditSummary() (string, string) {
	return clip(c.Name, MaxNameBytes), clip(c.Cluster, MaxNameBytes)
}

// Sender implements NodeCommand.
func (c *ReportTwin) Sender() string { return c.Node }

func (c *ReportTwin) apply(t *tx) *Error {
	l := licenseOf(t.txn)
	if l == nil || l.Number != c.License {
		return refuse(CodeConflict, "license %d is not in force any more", c.License)
	}
	if c.Cluster == "" || len(c.Cluster) > MaxNameBytes || len(c.Name) > MaxNameBytes || len(c.Authority) > sha256.Size || c.Cluster == t.cluster().UUID {
		return refuse(CodeInvalid, "%q is no other cluster", clip(c.Cluster, 64))
	}
	old := get[*LicenseTwin](t.txn, tableTwins, c.Cluster)
	if c.Gone {
		if old != nil {
			t.del(tableTwins, old)
		}
		return nil
	}
	for _, twin := range collect(each[*LicenseTwin](t.txn, tableTwins)) {
		if twin != old && t.now >= twin.Last.Add(twinMemory) {
			t.del(tableTwins, twin)
		}
	}
	row := &LicenseTwin{Cluster: c.Cluster, Name: c.Name, Born: c.Born, First: t.now, Last: t.now, Authority: c.Authority}
	if old != nil {
		row.Meta = old.Meta
		if t.now < old.Last.Add(twinMemory) {
			row.First = old.First
		}
	} else if count(t.txn, tableTwins) >= maxTwins {
		return refuse(CodeLimit, "%d other clusters have this license: the list is full", maxTwins)
	}
	row.Meta = t.changed(row.Meta)
	t.put(tableTwins, row)
	return nil
}

// Twins returns the other clusters that have recently proved that they hold the same license.
func (v View) Twins(now Stamp) []*LicenseTwin {
	var out []*LicenseTwin
	for twin := range each[*LicenseTwin](v.txn, tableTwins) {
		if max(now, v.now) < twin.Last.Add(twinMemory) {
			out = append(out, twin)
		}
	}
	return out
}

// YieldsFrom returns when this cluster stops opening sessions because twin has the same license: TwinGrace after the first proof.
// It returns 0 (never) unless license.duplicate is "enforce" and the other cluster is older.
func (v View) YieldsFrom(twin *LicenseTwin) Stamp { return yieldsFrom(v.txn, twin) }

func yieldsFrom(txn *memdb.Txn, twin *LicenseTwin) Stamp {
	own := get[*Cluster](txn, tableCluster, tableCluster)
	if own == nil || !twin.Before(own) || LicenseDuplicate.In(viewOf(txn)) != "enforce" {
		return 0
	}
	return twin.First.Add(TwinGrace)
}

// yields returns the cluster whose use of our license currently blocks new sessions here, or nil.
func (s *seatAllocator) yields() *LicenseTwin {
	for twin := range each[*LicenseTwin](s.txn, tableTwins) {
		if from := yieldsFrom(s.txn, twin); from != 0 && s.now >= from && s.now < twin.Last.Add(twinMemory) {
			return twin
		}
	}
	return nil
}
