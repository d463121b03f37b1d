package fsm

import (
	"crypto/sha256"
	"time"

	"github.com/hashicorp/go-memdb"
)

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

// Before reports whether the other cluster is older than ours. If the license is enforced, the older cluster keeps it.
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
		return refuse(CodeConflict, "license %d is no longer in effect", c.License)
	}
	if c.Cluster == "" || len(c.Cluster) > MaxNameBytes || len(c.Name) > MaxNameBytes ||
		len(c.Authority) > sha256.Size || c.Cluster == t.cluster().UUID {
		return refuse(CodeInvalid, "%q does not identify another cluster", clip(c.Cluster, 64))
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
