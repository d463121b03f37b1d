package cookie

import (
	"crypto/sha256"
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
	User    User      // 0 if the session is anonymous
}

// Excludes reports whether the cookie names a user other than u.
func (t Token) Excludes(u User) bool { return t.User != 0 && t.User != u }

// Lacks reports whether the cookie should be sealed again, because it names no user and u is not anonymous.
func (t Token) Lacks(u User) bool { return t.User == 0 && u != 0 }

// User is the hash of a user's name, or 0 for an anonymous user.
type User uint64

// UserOf returns the hash of a name. It does not allocate.
func UserOf(name []byte) User {
	if len(name) == 0 {
		return 0
	}
	sum := sha256.Sum256(name)
	return User(binary.BigEndian.Uint64(sum[:]) | 1)
}

// version is the first byte of every cookie.
const version = 3

// additionalData returns the data that is authenticated along with the token (RFC 5116): the version byte and the cookie's name.
func additionalData(name string) []byte { return append([]byte{version}, name...) }

const fixedLen = 8 + 16 + 8 + 4 // bytes in front of the engine ID

func encode(t Token) []byte {
	b := make([]byte, 0, fixedLen+len(t.Engine))
	b = binary.BigEndian.AppendUint64(b, uint64(t.User))
	b = append(b, t.Session[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(t.Issued.Unix()))
	b = binary.BigEndian.AppendUint32(b, t.Moves)
	return append(b, t.Engine...)
}

func decode(b []byte) (Token, bool) {
	if len(b) < fixedLen {
		return Token{}, false
	}
	t := Token{
		User:    User(binary.BigEndian.Uint64(b)),
		Session: [16]byte(b[8:24]),
		Issued:  time.Unix(int64(binary.BigEndian.Uint64(b[24:])), 0),
		Moves:   binary.BigEndian.Uint32(b[32:]),
		Engine:  peer.EngineID(b[fixedLen:]),
	}
	return t, t.Engine.Valid()
}
