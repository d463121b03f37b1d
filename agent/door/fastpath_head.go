package door

import (
	"encoding/hex"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// headToEngine appends the header section of a user's request to a local engine.
func (x *fastPath) headToEngine(dst []byte) []byte {
	dst = x.r.appendFields(x.appendHost(http1.AppendRequestLine(dst, x.r.Request)))
	dst = hex.AppendEncode(append(dst, fieldSession+": "...), x.binding.Session[:8])
	dst = appendText(dst, "\r\n"+fieldDoor+": ", x.d.nodeName(x.d.cfg.Self))
	return x.appendEnd(dst)
}

// headToOwner appends the header section of a request to a remote owner, including the claim.
func (x *fastPath) headToOwner(dst []byte) []byte {
	dst = http1.AppendRequestLine(dst, x.r.Request)
	dst = append(append(append(dst, "Host: "...), x.r.Host...), '\r', '\n')
	dst = x.r.appendFields(dst)
	dst = hex.AppendEncode(append(dst, fieldSession+": "...), x.binding.Session[:])
	dst = appendText(dst, "\r\n"+fieldEngine+": ", x.binding.Engine.Name())
	dst = appendText(dst, "\r\n"+fieldDoor+": ", x.d.nodeName(x.d.cfg.Self))
	if age := int64(x.d.age(x.binding.Issued) / time.Second); age > 0 {
		dst = strconv.AppendInt(append(dst, "\r\n"+fieldAge+": "...), age, 10)
	}
	if len(x.r.document) > 0 {
		dst = appendQueryEscaped(append(dst, "\r\n"+fieldDocument+": "...), x.r.document)
	}
	if len(x.r.user) > 0 {
		dst = appendQueryEscaped(append(dst, "\r\n"+fieldUser+": "...), x.r.user)
	}
	if m := x.r.mark(); m.ID != 0 {
		mark := m.Bytes()
		dst = hex.AppendEncode(append(dst, "\r\n"+fieldPass+": "...), mark[:])
	}
	dst = append(append(dst, "\r\n"+fieldClient+": "...), x.r.client.addr.Text...)
	return x.appendEnd(dst)
}

// headFromAgent appends the header section of another agent's request to a local engine.
func (x *fastPath) headFromAgent(dst []byte) []byte {
	dst = x.r.appendFields(x.appendHost(http1.AppendRequestLine(dst, x.r.Request)))
	dst = hex.AppendEncode(append(dst, fieldSession+": "...), x.binding.Session[:8])
	if door := x.r.claim.door; len(door) > 0 {
		dst = append(append(dst, "\r\n"+fieldDoor+": "...), door...)
	}
	return x.appendEnd(dst)
}

// appendHost appends the Host header for a local engine.
func (x *fastPath) appendHost(dst []byte) []byte {
	dst = append(dst, "Host: "...)
	if host := x.engine.HostHeader(); host != "" {
		dst = append(dst, host...)
	} else {
		dst = append(dst, x.r.Host...)
	}
	return append(dst, '\r', '\n')
}

// appendEnd ends the last header line, adds Content-Length as upstream.Request would, and ends the header section.
func (x *fastPath) appendEnd(dst []byte) []byte {
	dst = append(dst, '\r', '\n')
	switch n := x.r.ContentLength; {
	case n > 0:
		dst = http1.AppendLength(dst, n)
	case saysEmpty(x.r.Method):
		dst = http1.AppendLength(dst, 0)
	}
	return http1.AppendEnd(dst)
}

// saysEmpty reports whether a method usually has a body, so that an empty one needs Content-Length: 0 (RFC 9110 8.6).
func saysEmpty(method []byte) bool {
	switch string(method) {
	case "POST", "PUT", "PATCH":
		return true
	}
	return false
}

func appendText(dst []byte, name, value string) []byte {
	if value == "" {
		return dst
	}
	return append(append(dst, name...), value...)
}
