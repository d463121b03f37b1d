package cookie

import (
	"encoding/binary"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Console is the name of the cookie by which a browser is signed in to the console; over TLS with __Host- in front. It
// looks like one of a document, so that doors hide it from their engines: browsers send cookies to every port of a host.
const Console = Reserved + "00"

// Reserved begins the names of cookies that say who somebody is. No document has one of them. Package agent/admin has one
// more, with 03.
const Reserved = "usher-c0501e"

// Pass is the name of the cookie by which a user is signed in at the door.
const Pass = Reserved + "01"

// Asked is the name of the cookie by which a browser has another host asked who its user is.
const Asked = Reserved + "02"

// Login is the name of the cookie of one of the logins that a browser has begun, of 0 to 4.
func Login(slot int) string { return logins[slot] }

var logins = [...]string{Reserved + "10", Reserved + "11", Reserved + "12", Reserved + "13", Reserved + "14"}

// Token is what a session cookie says.
type Token struct {
	Session [16]byte
	Engine  peer.EngineID
	Issued  time.Time // whole seconds
	Moves   uint32    // how often the session has moved: puts its cookies into order
}

// format is a version of what is sealed.
type format struct {
	version byte
	level   uint32 // the cluster's feature level from which on it is sealed
	encode  func(t Token) []byte
	decode  func(plain []byte) (Token, bool)
}

// formats are all versions that cookies may have, the oldest first.
func formats() []format {
	return []format{{version: 2, encode: encode2, decode: decode2}}
}

// additionalData (RFC 5116) is what is authenticated beside the token: the cookie's name and, but for version 2, which
// came first, the version. No name begins with that byte, so no version passes for another.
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
