package cookie

import (
	"encoding/binary"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Console is the name of the console's sign-in cookie. Over TLS it gets the prefix __Host-. Browsers send cookies to every port of
// a host, so the name looks like that of a document's cookie, which doors do not forward to engines.
const Console = Reserved + "00"

// Reserved is the prefix of the names of cookies that identify users. No document's cookie gets one of these names. Package
// agent/admin defines one more, ending in 03.
const Reserved = "usher-c0501e"

// Pass is the name of the door's sign-in cookie.
const Pass = Reserved + "01"

// Asked is the name of the cookie that a browser holds while it fetches its user's identity from the sign-in host.
const Asked = Reserved + "02"

// Login returns the name of the cookie for a sign-in in progress. A browser has five slots, 0 to 4.
func Login(slot int) string { return logins[slot] }

var logins = [...]string{Reserved + "10", Reserved + "11", Reserved + "12", Reserved + "13", Reserved + "14"}

// Token is the payload of a session cookie.
type Token struct {
	Session [16]byte
	Engine  peer.EngineID
	Issued  time.Time // whole seconds
	Moves   uint32    // how often the session has moved; the newest cookie has the highest count
}

// format is one version of the payload encoding.
type format struct {
	version byte
	level   uint32 // lowest feature level at which this version is issued
	encode  func(t Token) []byte
	decode  func(plain []byte) (Token, bool)
}

// formats returns all supported versions, oldest first.
func formats() []format {
	return []format{{version: 2, encode: encode2, decode: decode2}}
}

// additionalData returns the data that is authenticated along with the token (RFC 5116): the version byte and the cookie's name.
// Version 2, the first one, omits the version byte. No name starts with such a byte, so versions cannot be confused.
func (f *format) additionalData(name string) []byte {
	if f.version == 2 {
		return []byte(name)
	}
	return append([]byte{f.version}, name...)
}

const fixed2 = 16 + 8 + 4 // bytes in front of the engine ID

func encode2(t Token) []byte {
	b := make([]byte, 0, fixed2+len(t.Engine))
	b = append(b, t.Session[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(t.Issued.Unix()))
	b = binary.BigEndian.AppendUint32(b, t.Moves)
	return append(b, t.Engine...)
}

func decode2(b []byte) (Token, bool) {
	if len(b) < fixed2 {
		return Token{}, false
	}
	t := Token{
		Session: [16]byte(b[:16]),
		Issued:  time.Unix(int64(binary.BigEndian.Uint64(b[16:])), 0),
		Moves:   binary.BigEndian.Uint32(b[24:]),
		Engine:  peer.EngineID(b[fixed2:]),
	}
	return t, t.Engine.Valid()
}
