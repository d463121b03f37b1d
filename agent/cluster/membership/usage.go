package membership

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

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
	u.Busy, u.Pressure = clamp(u.Busy, 0, 1000), clamp(u.Pressure, 0, 1000)
	u.Queue, u.SessionCost, u.Fresh = clamp(u.Queue, 0, math.MaxInt32), clamp(u.SessionCost, 0, math.MaxInt32), clamp(u.Fresh, 0, math.MaxInt32)
	return u
}
