package door

import (
	"net"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// tlsHandshake is the first byte of every TLS connection (RFC 8446 5.1).
const tlsHandshake = 0x16

// answerCleartext reports whether a client sent plain HTTP to the TLS port, and if so redirects it to HTTPS. Engines that ignore
// X-Forwarded-Proto send browsers to such URLs.
func (d *Door) answerCleartext(nc net.Conn) bool {
	if first, ok := peekByte(nc); !ok || first == tlsHandshake {
		return false
	}
	r := http1.NewReader(nc, http1.NewBuffers(http1.Limits{Fields: maxHeadFields, Target: maxTargetLen}))
	defer r.Release()
	if q, err := r.ReadRequest(); err == nil {
		_ = nc.SetWriteDeadline(d.wall().Add(time.Second))
		_, _ = nc.Write(cleartextAnswer(q)) // the client may have disconnected
	}
	return true
}

// cleartextAnswer returns a redirect to HTTPS. If a proxy says that the user already uses HTTPS, it returns an error instead,
// because the redirect would loop.
func cleartextAnswer(q *http1.Request) []byte {
	const end = "Cache-Control: no-store\r\nConnection: close\r\nContent-Length: "
	proto, _ := q.Get("x-forwarded-proto")
	if len(q.Host) == 0 || readScheme(proto) == schemeTLS {
		const text = "This port accepts only TLS.\n"
		return append([]byte("HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n"+end), strconv.Itoa(len(text))+"\r\n\r\n"+text...)
	}
	b := append([]byte("HTTP/1.1 308 Permanent Redirect\r\nLocation: https://"), q.Host...)
	if q.Path[0] == '/' {
		b = q.AppendTarget(b)
	}
	return append(b, "\r\n"+end+"0\r\n\r\n"...)
}
