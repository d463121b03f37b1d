// Package doctor evaluates facts about a node and produces a report that an operator can act on. It does no I/O: the caller
// collects the Facts.
//
//	running agent     local facts, queries to other nodes --+
//	                                                        +--> Facts --> Judge --> []Line
//	offline command   files, disk, addresses ---------------+
//
// If a fact could not be collected, its check is reported as skipped, with the reason. It is never reported as passed.
package doctor

import (
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Thresholds of the checks. The help text of usher doctor quotes them.
const (
	// CertificateWarning is the remaining validity below which the CA, door and API certificates cause a warning. Certificates from
	// public authorities are normally renewed earlier than that.
	CertificateWarning = 14 * 24 * time.Hour
	// RenewalWarning is the same threshold for node certificates. They are valid for 30 days and are renewed while at least a fifth
	// of that time remains.
	RenewalWarning = 5 * 24 * time.Hour

	ClockWarning = 500 * time.Millisecond
	ClockFailed  = 2 * time.Second  // above this offset, the cluster takes its time from the other clocks
	clockUnfit   = 30 * time.Second // above this offset, the central node steps down

	DiskFailed         = 256 << 20 // DiskFailed and DiskWarning are bytes of free space.
	DiskWarning        = 1 << 30
	diskWarningPercent = 10

	SyncWarning = 20 * time.Millisecond
	SyncFailed  = 200 * time.Millisecond

	FilesWarning  = 65_536
	filesFailed   = 1024
	filesFullness = 80 // percentage of the limit on open files above which the check fails

	memoryWarning        = 256 << 20 // bytes of free memory
	memoryWarningPercent = 5
	memoryFailed         = 64 << 20

	contactWarning = 5 * time.Second
	manyRestarts   = 3
)

// Judge evaluates the facts and returns the report. The lines are in the order in which problems should be fixed: the node, its
// machine, its connections to other nodes, and the cluster.
func Judge(f Facts) []api.Line {
	var out []api.Line
	for _, part := range []func(Facts) []api.Line{
		directory, certificates, servedCertificates, ports, address, names,
		disk, syncTime, files, memory, zones, crashes,
		stalls, connections, clock, quorum, sites, sameState, versions, engines, edges, libraries, backups, users, licenseLines,
	} {
		out = append(out, part(f)...)
	}
	return out
}

func one(l api.Line) []api.Line { return []api.Line{l} }

// unknown reports a check as skipped because its facts were not collected.
func (f Facts) unknown(check string) []api.Line {
	why := f.Offline
	if why == "" {
		why = "not checked"
	}
	return one(skipped(check, why))
}

// durationText formats a duration, rounded for display.
func durationText(d time.Duration) string {
	switch a := d.Abs(); {
	case a < time.Millisecond:
		return d.Round(10 * time.Microsecond).String()
	case a < time.Second:
		return d.Round(100 * time.Microsecond).String()
	case a < time.Minute:
		return d.Round(10 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

func days(d time.Duration) string {
	n := int(d / (24 * time.Hour))
	switch {
	case d < 24*time.Hour:
		return durationText(d)
	case n == 1:
		return "1 day"
	}
	return fmt.Sprintf("%d days", n)
}

// oneLine collapses the whitespace in an error message so that it fits in one table row.
func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }

func plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}

func ok(check, format string, args ...any) api.Line {
	return api.Line{Check: check, Verdict: api.VerdictOK, Seen: fmt.Sprintf(format, args...)}
}

func skipped(check, why string) api.Line {
	return api.Line{Check: check, Verdict: api.VerdictSkipped, Seen: why}
}

// withVerdict marks l as failed or as a warning if the corresponding argument is true, and attaches next as the advice.
func withVerdict(l api.Line, failed, warning bool, next string) api.Line {
	switch {
	case failed:
		return l.As(api.VerdictFailed, next)
	case warning:
		return l.As(api.VerdictWarning, next)
	}
	return l
}
