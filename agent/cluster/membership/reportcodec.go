package membership

import (
	"encoding/binary"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// reportVersion is the version of the report layout that this code writes. Later versions may only append fields after the last
// engine.
const reportVersion = 1

// Limits of a report. Senders truncate reports to fit, and receivers reject those that exceed a limit.
const (
	maxReport       = 4 << 10
	maxEngines      = 16
	maxEngineName   = 63
	maxDocumentName = 128
	maxRefusal      = 256
	maxCause        = 80
	maxAddress      = 260     // a host name and a port
	maxResponseTime = 1 << 20 // in units of minuteUnit
	maxUnixTime     = 1 << 38 // later than the year 9999, the maximum in X.509
)

// minuteUnit is the resolution of response times in a report.
const minuteUnit = 100 * time.Microsecond

var healthCodes = []peer.Health{0: "", 1: peer.Healthy, 2: peer.Unhealthy, 3: peer.Dead, busyCode: peer.Unhealthy}

// busyCode encodes the health of an engine that is unhealthy because it is busy.
const busyCode = 4

func healthCode(e peer.EngineLoad) byte {
	if e.Busy && e.Health == peer.Unhealthy {
		return busyCode
	}
	return byte(max(0, slices.Index(healthCodes, e.Health)))
}

// encodeReport encodes r, which must be a result of fit.
func encodeReport(r report) []byte {
	b := make([]byte, 0, 128)
	b = append(b, reportVersion)
	b = appendString(b, string(r.ID))
	b = binary.AppendUvarint(b, r.Boot)
	b = binary.AppendUvarint(b, r.Load.Seq)
	b = binary.AppendUvarint(b, uint64(r.Load.CPUPermille))
	b = binary.AppendUvarint(b, r.Load.MemFreeBytes)
	b = binary.AppendUvarint(b, r.Load.MemTotalBytes)
	b = binary.AppendUvarint(b, uint64(len(r.Load.Engines)))
	for _, e := range r.Load.Engines {
		b = appendString(b, e.Name)
		b = append(b, healthCode(e))
		b = binary.AppendUvarint(b, uint64(e.Sessions))
		b = binary.AppendUvarint(b, uint64(e.InFlight))
		b = binary.AppendVarint(b, int64(e.Permille))
		b = binary.AppendUvarint(b, uint64(len(e.Documents)))
		for _, doc := range e.Documents {
			b = appendString(b, doc)
		}
	}
	// Empty parts at the end are omitted. The encoding of an empty part consists of zeros.
	end := len(b)
	for _, part := range optionalParts(r.Load) {
		b = append(b, part...)
		if slices.ContainsFunc(part, func(c byte) bool { return c != 0 }) {
			end = len(b)
		}
	}
	return b[:end]
}

// optionalParts encodes what follows the engines in a report. New parts may only be appended.
func optionalParts(l peer.Load) [][]byte {
	var usages, lists, traced, certificates, outcomes, details []byte
	var noReload, fromCluster, builtin, tripped, failures uint64 // failures has two bits for each engine, and the others have one
	for i, e := range l.Engines {
		usages = appendUsage(usages, e.Usage)
		lists = binary.AppendUvarint(lists, e.ListHash)
		traced = binary.AppendUvarint(traced, uint64(e.Traced))
		certificates = binary.AppendUvarint(certificates, uint64(e.CertificateEnds))
		outcomes = appendOutcomes(outcomes, e.Outcomes)
		details = appendDetails(details, e)
		failures |= uint64(e.Usage.Failures) << (2 * i)
		noReload |= bit(e.NoReload) << i
		fromCluster |= bit(e.FromCluster) << i
		builtin |= bit(e.Builtin) << i
		tripped |= bit(e.Tripped) << i
	}
	m := l.Minute
	minute := uvarints(uint64(m.Requests), uint64(m.Failures), uint64(m.Users), uint64(m.Half/minuteUnit), uint64(m.Most/minuteUnit))
	alarms := appendIDs(uvarints(uint64(max(l.CertificateEnds.Unix(), 0))), l.Unreachable)
	edges := uvarints(uint64(len(l.Edges)))
	for _, id := range l.Edges {
		edges = binary.AppendUvarint(edges, uint64(id))
	}
	causes := uvarints(uint64(len(l.Causes)))
	for _, name := range l.Causes {
		causes = appendString(causes, name)
	}
	return [][]byte{
		appendString(nil, l.Refuses), minute, alarms, usages, lists, edges,
		uvarints(noReload), uvarints(bit(l.DoorDown)), uvarints(failures), uvarints(fromCluster), uvarints(builtin), traced,
		uvarints(bit(l.DiskHangs)), certificates, causes, appendIDs(nil, l.BrokenLinks), uvarints(tripped), outcomes, details,
	}
}

func appendIDs(b []byte, ids []peer.ID) []byte {
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		b = appendString(b, string(id))
	}
	return b
}

func uvarints(values ...uint64) (b []byte) {
	for _, v := range values {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

func bit(set bool) uint64 {
	if set {
		return 1
	}
	return 0
}

// decodeReport reads what encodeReport of this or a later version wrote.
func decodeReport(b []byte) (report, error) {
	d := decoder{b: b}
	if len(b) > maxReport {
		d.fail("report size")
	}
	if d.byte("report version") == 0 {
		d.fail("report version")
	}
	var r report
	r.ID = peer.ID(d.string("node id", len("aaaaaaaaaaaaaaaa")))
	if !r.ID.Valid() {
		d.fail("node id")
	}
	r.Boot = d.uint("boot", math.MaxUint64)
	r.Load.Seq = d.uint("sequence", math.MaxUint64)
	r.Load.CPUPermille = int(d.uint("cpu", 1000))
	r.Load.MemFreeBytes = d.uint("free memory", math.MaxUint64)
	r.Load.MemTotalBytes = d.uint("memory", math.MaxUint64)
	for range d.uint("engine count", maxEngines) {
		e := decodeEngine(&d)
		if n := len(r.Load.Engines); n > 0 && r.Load.Engines[n-1].Name >= e.Name {
			d.fail("engine order")
		}
		r.Load.Engines = append(r.Load.Engines, e)
	}

	// Empty parts at the end are omitted.
	for _, decode := range partDecoders {
		if d.err == nil && len(d.b) > 0 {
			decode(&d, &r.Load)
		}
	}
	if d.err != nil {
		return report{}, d.err
	}
	return r, nil
}

type partDecoder func(*decoder, *peer.Load)

// partDecoders read the results of optionalParts, in the same order.
//
//nolint:gosec // The decoder checks each limit.
var partDecoders = []partDecoder{
	func(d *decoder, l *peer.Load) { l.Refuses = strings.ToValidUTF8(d.string("refusal", maxRefusal), "") },
	decodeMinute,
	decodeAlarms,
	perEngine(func(d *decoder, e *peer.EngineLoad) { e.Usage = decodeUsage(d) }),
	perEngine(func(d *decoder, e *peer.EngineLoad) { e.ListHash = d.uint("list hash", math.MaxUint64) }),
	func(d *decoder, l *peer.Load) {
		for range d.uint("edge count", peer.MaxEdges) {
			l.Edges = append(l.Edges, peer.EdgeID(d.uint("edge", math.MaxUint32)))
		}
	},
	engineBits("engines without reloads", 1, func(e *peer.EngineLoad, bits uint64) { e.NoReload = bits != 0 }),
	func(d *decoder, l *peer.Load) { l.DoorDown = d.byte("door") != 0 },
	engineBits("failing engines", 2, func(e *peer.EngineLoad, bits uint64) {
		if e.Usage.Measured() {
			e.Usage.Failures = min(peer.Failures(bits), peer.FailuresConfirmed)
		}
	}),
	engineBits("engines of applications", 1, func(e *peer.EngineLoad, bits uint64) { e.FromCluster = bits != 0 }),
	engineBits("built-in engines", 1, func(e *peer.EngineLoad, bits uint64) { e.Builtin = bits != 0 }),
	perEngine(func(d *decoder, e *peer.EngineLoad) { e.Traced = int(d.uint("traced sessions", math.MaxInt32)) }),
	func(d *decoder, l *peer.Load) { l.DiskHangs = d.byte("disk") != 0 },
	perEngine(func(d *decoder, e *peer.EngineLoad) {
		e.CertificateEnds = int64(d.uint("engine's certificate expiry", maxUnixTime))
	}),
	func(d *decoder, l *peer.Load) {
		for range d.uint("cause count", peer.MaxCauses) {
			l.Causes = append(l.Causes, d.string("cause", maxCause))
		}
	},
	func(d *decoder, l *peer.Load) { l.BrokenLinks = decodeIDs(d) },
	engineBits("tripped engines", 1, func(e *peer.EngineLoad, bits uint64) { e.Tripped = bits != 0 }),
	perEngine(func(d *decoder, e *peer.EngineLoad) { e.Outcomes = decodeOutcomes(d) }),
	perEngine(decodeDetails),
}

// perEngine reads a part that has a value for each engine.
func perEngine(decode func(*decoder, *peer.EngineLoad)) partDecoder {
	return func(d *decoder, l *peer.Load) {
		for i := range l.Engines {
			decode(d, &l.Engines[i])
		}
	}
}

// engineBits reads a part that is one number, with width bits for each engine.
func engineBits(what string, width int, set func(*peer.EngineLoad, uint64)) partDecoder {
	return func(d *decoder, l *peer.Load) {
		all := d.uint(what, 1<<(width*maxEngines)-1)
		for i := range l.Engines {
			set(&l.Engines[i], all>>(width*i)&(1<<width-1))
		}
	}
}

//nolint:gosec // The decoder checks each limit.
func decodeMinute(d *decoder, l *peer.Load) {
	l.Minute = peer.Minute{
		Requests: int(d.uint("requests in a minute", math.MaxInt32)), Failures: int(d.uint("failures in a minute", math.MaxInt32)),
		Users: int(d.uint("users", math.MaxInt32)),
		Half:  time.Duration(d.uint("median response time", maxResponseTime)) * minuteUnit,
		Most:  time.Duration(d.uint("tail response time", maxResponseTime)) * minuteUnit,
	}
}

// appendOutcomes encodes o. The clients follow only if there are failures.
func appendOutcomes(b []byte, o peer.Outcomes) []byte {
	count := func(n int) uint64 { return uint64(clamp(n, 0, math.MaxInt32)) } //nolint:gosec // it is not negative
	b = append(b, uvarints(count(o.Requests), count(o.Failures))...)
	if o.Failures > 0 {
		for _, c := range o.Worst {
			b = append(b, uvarints(uint64(c.Client), count(c.Failures))...)
		}
	}
	return b
}

//nolint:gosec // The decoder checks each limit.
func decodeOutcomes(d *decoder) peer.Outcomes {
	count := func() int { return int(d.uint("count of requests", math.MaxInt32)) }
	o := peer.Outcomes{Requests: count(), Failures: count()}
	if o.Failures > 0 {
		for i := range o.Worst {
			o.Worst[i] = peer.ClientFailures{Client: uint16(d.uint("client", math.MaxUint16)), Failures: count()}
		}
	}
	return o
}

// appendDetails encodes an engine's sustained load, the outcomes of its WebSockets, and what a warning says about its failures.
func appendDetails(b []byte, e peer.EngineLoad) []byte {
	b = binary.AppendUvarint(b, uint64(e.Usage.Sustained)) //nolint:gosec // fitUsage has limited it
	b = appendOutcomes(b, e.Sockets)
	b = append(b, uvarints(uint64(e.Outcomes.Commonest), uint64(e.Sockets.Commonest))...)
	return appendString(b, e.Address)
}

//nolint:gosec // The decoder checks each limit.
func decodeDetails(d *decoder, e *peer.EngineLoad) {
	if sustained := d.uint("sustained load", 1000); e.Usage.Measured() {
		e.Usage.Sustained = int(sustained)
	}
	e.Sockets = decodeOutcomes(d)
	e.Outcomes.Commonest = peer.Fault(d.uint("fault", math.MaxUint16))
	e.Sockets.Commonest = peer.Fault(d.uint("fault", math.MaxUint16))
	e.Address = d.string("engine address", maxAddress)
}

func decodeAlarms(d *decoder, l *peer.Load) {
	if ends := d.uint("certificate expiry", maxUnixTime); ends > 0 {
		l.CertificateEnds = time.Unix(int64(ends), 0).UTC()
	}
	l.Unreachable = decodeIDs(d)
}

func decodeIDs(d *decoder) (ids []peer.ID) {
	for range d.uint("unreachable count", peer.MaxUnreachable) {
		id := peer.ID(d.string("unreachable node", len("aaaaaaaaaaaaaaaa")))
		if !id.Valid() {
			d.fail("unreachable node")
		}
		ids = append(ids, id)
	}
	return ids
}

func decodeEngine(d *decoder) peer.EngineLoad {
	e := peer.EngineLoad{Name: d.string("engine name", maxEngineName)}
	if !peer.ValidName(e.Name) {
		d.fail("engine name")
	}
	// Treat an unknown health code from a later version as unhealthy, so that the engine gets no new sessions.
	e.Health = peer.Unhealthy
	if code := d.byte("health"); int(code) < len(healthCodes) {
		e.Health, e.Busy = healthCodes[code], code == busyCode
	}
	e.Sessions = int(d.uint("sessions", math.MaxInt32))
	e.InFlight = int(d.uint("requests", math.MaxInt32))
	e.Permille = d.int("engine load", -1, 1000)
	for range d.uint("document count", peer.MaxDocuments) {
		doc := d.string("document", maxDocumentName)
		if n := len(e.Documents); doc == "" || n > 0 && e.Documents[n-1] >= doc {
			d.fail("document order")
		}
		e.Documents = append(e.Documents, doc)
	}
	return e
}

// fit returns a copy of r that can be encoded: sorted, within the limits, and with as many documents per engine as fit in
// maxReport.
func fit(r report) report {
	l := &r.Load
	l.CPUPermille = clamp(l.CPUPermille, 0, 1000)
	l.Refuses = strings.ToValidUTF8(l.Refuses[:min(len(l.Refuses), maxRefusal)], "")
	l.Causes = truncate(l.Causes, peer.MaxCauses)
	l.Minute = fitMinute(l.Minute)
	l.Unreachable = truncate(l.Unreachable, peer.MaxUnreachable)
	l.BrokenLinks = truncate(l.BrokenLinks, peer.MaxUnreachable)
	l.Edges = truncate(l.Edges, peer.MaxEdges)
	l.Engines = slices.Clone(l.Engines)
	l.Engines = slices.DeleteFunc(l.Engines, func(e peer.EngineLoad) bool { return !peer.ValidName(e.Name) })
	slices.SortFunc(l.Engines, func(a, b peer.EngineLoad) int { return strings.Compare(a.Name, b.Name) })
	l.Engines = slices.CompactFunc(l.Engines, func(a, b peer.EngineLoad) bool { return a.Name == b.Name })
	l.Engines = truncate(l.Engines, maxEngines)
	for i := range l.Engines {
		e := &l.Engines[i]
		e.Sessions = clamp(e.Sessions, 0, math.MaxInt32)
		e.Traced = clamp(e.Traced, 0, math.MaxInt32)
		e.CertificateEnds = min(max(e.CertificateEnds, 0), maxUnixTime)
		e.InFlight = clamp(e.InFlight, 0, math.MaxInt32)
		e.Permille = clamp(e.Permille, -1, 1000)
		e.Documents, e.Usage = documents(e.Documents), fitUsage(e.Usage)
		e.Address = e.Address[:min(len(e.Address), maxAddress)]
	}
	if len(encodeReport(r)) <= maxReport {
		return r
	}

	// Only very long names fill a report without any document. The warnings then do without the addresses.
	if len(encodeReport(withDocuments(r, 0))) > maxReport {
		for i := range l.Engines {
			l.Engines[i].Address = ""
		}
	}
	room := sort.Search(peer.MaxDocuments, func(n int) bool {
		return len(encodeReport(withDocuments(r, n+1))) > maxReport
	})
	return withDocuments(r, room)
}

func fitMinute(m peer.Minute) peer.Minute {
	exact := func(d time.Duration) time.Duration {
		return (min(max(d, 0), (maxResponseTime-1)*minuteUnit) + minuteUnit - 1) / minuteUnit * minuteUnit
	}
	return peer.Minute{
		Requests: clamp(m.Requests, 0, math.MaxInt32), Failures: clamp(m.Failures, 0, math.MaxInt32), Users: clamp(m.Users, 0, math.MaxInt32),
		Half: exact(m.Half), Most: exact(m.Most),
	}
}

// withDocuments returns a copy of r with at most room documents per engine.
func withDocuments(r report, room int) report {
	r.Load.Engines = slices.Clone(r.Load.Engines)
	for i := range r.Load.Engines {
		r.Load.Engines[i].Documents = truncate(r.Load.Engines[i].Documents, room)
	}
	return r
}

// documents returns a sorted copy of names. Names that are too long are omitted, because a truncated name could refer to another
// document.
func documents(names []string) []string {
	names = slices.DeleteFunc(slices.Clone(names), func(s string) bool { return s == "" || len(s) > maxDocumentName })
	slices.Sort(names)
	return truncate(slices.Compact(names), peer.MaxDocuments)
}

// truncate returns at most the first n elements of s, or nil if there are none.
func truncate[E any](s []E, n int) []E {
	n = min(n, len(s))
	if n == 0 {
		return nil
	}
	return s[:n:n]
}

func clamp(v, lowest, highest int) int { return min(max(v, lowest), highest) }

// An engine's usage starts with one byte that holds the code of its signal and these flags. The numbers follow, unless the
// code is 0, which stands for a usage that was not measured.
const (
	signalMask    = 0x3f
	saturatedFlag = 0x40
	lastingFlag   = 0x80
)

// signalCodes maps wire codes to signals, and may only be appended to. An unknown code is decoded as peer.SignalReport.
var signalCodes = []peer.Signal{
	0: "", 1: peer.SignalRequests, 2: peer.SignalProbe, 3: peer.SignalProcess, 4: peer.SignalMetrics, 5: peer.SignalReport,
	6: peer.SignalCPU, 7: peer.SignalMemory,
}

// appendUsage encodes u, which must be a result of fitUsage.
func appendUsage(b []byte, u peer.Usage) []byte {
	if !u.Measured() {
		return append(b, 0)
	}
	first := byte(slices.Index(signalCodes, u.Signal))
	if u.Saturated {
		first |= saturatedFlag
	}
	if u.Lasting {
		first |= lastingFlag
	}
	b = append(b, first)
	for _, v := range []int{u.Busy, u.Queue, u.SessionCost, u.Fresh, u.Pressure} {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

func decodeUsage(d *decoder) peer.Usage {
	first := d.byte("signal")
	code := int(first & signalMask)
	if code == 0 {
		return peer.Usage{}
	}
	u := peer.Usage{Signal: peer.SignalReport, Saturated: first&saturatedFlag != 0, Lasting: first&lastingFlag != 0}
	if code < len(signalCodes) {
		u.Signal = signalCodes[code]
	}
	u.Work = peer.Work{
		Busy: int(d.uint("busy time", 1000)), Queue: int(d.uint("queue", math.MaxInt32)),
		SessionCost: int(d.uint("session cost", math.MaxInt32)), Fresh: int(d.uint("fresh sessions", math.MaxInt32)),
	}
	u.Pressure = int(d.uint("pressure", 1000))
	return u
}

func fitUsage(u peer.Usage) peer.Usage {
	if slices.Index(signalCodes, u.Signal) <= 0 {
		return peer.Usage{}
	}
	u.Failures = min(u.Failures, peer.FailuresConfirmed)
	u.Busy, u.Pressure = clamp(u.Busy, 0, 1000), clamp(u.Pressure, 0, 1000)
	u.Queue, u.Fresh = clamp(u.Queue, 0, math.MaxInt32), clamp(u.Fresh, 0, math.MaxInt32)
	u.SessionCost, u.Sustained = clamp(u.SessionCost, 0, math.MaxInt32), clamp(u.Sustained, 0, 1000)
	return u
}
