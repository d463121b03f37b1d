//go:build linux

package abuse

// kind is a kind of abuse.
type kind struct {
	Name string
	What string // description for the report
	TLS  bool   // whether the door uses TLS
	H2   bool
	Many int     // each connection's share of --count; if 0, the constant few sets the number of connections
	Rate float64 // actions per second over all connections
	Act  string  // the unit of Rate, such as "frames"
	Hold bool    // the abuse consists of holding resources, not of a high rate
	From int     // number of source addresses; 0 means one

	Crowd bool // --count counts connections, each with Many streams; separate limits apply
}

// few is the number of connections that a flood uses.
const few = 20

// streamsEach is the number of streams per HTTP/2 connection, which is the door's limit.
const streamsEach = 100

// kinds lists all kinds of abuse. Those that hold resources ramp up slowly, so that their start is not itself a flood of large
// responses or handshakes.
var kinds = [...]kind{
	{Name: "rapid-reset", What: "requests that are reset once the door has started on them", TLS: true, H2: true, Rate: 2000, Act: "resets"},
	{Name: "continuation", What: "endless headers in CONTINUATION frames", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "header-bomb", What: "200 KiB of headers", TLS: true, H2: true, Rate: 200, Act: "heads"},
	{Name: "hpack-bomb", What: "16 KiB of headers that decompress to 60 MiB", TLS: true, H2: true, Rate: 500, Act: "heads"},
	{Name: "ping", What: "PING frames", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "ping-deaf", What: "PING frames whose replies are never read", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "settings", What: "SETTINGS frames", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "empty-data", What: "DATA frames without data", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "window-zero", What: "requests for large responses with a zero window", TLS: true, H2: true, Many: streamsEach, Rate: 200, Act: "streams", Hold: true},
	{Name: "window-tiny", What: "large responses read one byte at a time", TLS: true, H2: true, Many: streamsEach, Rate: 200, Act: "streams", Hold: true},
	{Name: "many-streams", What: "ten streams in each connection, and every other connection reads a byte at a time", TLS: true, H2: true, Many: 10, Rate: 400, Act: "streams", Hold: true, From: 50, Crowd: true},
	{Name: "slow-body-h2", What: "bodies of a byte a second, many in a connection", TLS: true, H2: true, Many: streamsEach, Rate: 200, Act: "streams", Hold: true},
	{Name: "slow-head", What: "headers sent at one byte a second", Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-body", What: "bodies of a byte a second", Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-reader", What: "large responses read slowly", Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-head-tls", What: "as slow-head", TLS: true, Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-body-tls", What: "as slow-body", TLS: true, Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-reader-tls", What: "as slow-reader", TLS: true, Many: 1, Rate: 100, Act: "connections", Hold: true},
}

// connections returns the number of connections that the abusers keep open.
func (k kind) connections(count int) int {
	switch {
	case k.Many == 0:
		return min(few, count)
	case k.Crowd:
		return count
	}
	return max(1, count/k.Many)
}

// each returns the number of streams that each connection holds open.
func (k kind) each(count int) int {
	if k.Crowd {
		return k.Many
	}
	return max(1, min(k.Many, count))
}

// all returns the number of actions after which all abusers are considered to have started.
func (k kind) all(count int) int { return k.connections(count) * k.each(count) }

// needed returns the minimum number of actions or attempts for the results to be meaningful.
func (k kind) needed(count int) int { return max(1, k.all(count)*9/10) }
