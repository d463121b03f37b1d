package door

import (
	"bytes"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Identify tells who is asking by the value of the field that Settings.User names, and
// until when that holds; the zero time is for as long as the field says the same. "" is
// nobody. An error refuses the request with 401. It is safe for concurrent use.
type Identify func(value string) (name string, until time.Time, err error)

// UserSettings say which field of a request tells who is asking. The zero value is none.
type UserSettings struct {
	lower   string // name of the field, in lower case
	folded  string // the same as foldName has it
	cookie  string // in place of it
	proxied bool
	service *authService // is asked in place of both; nil: none is

	Identify Identify // in place of Config.Identify; nil: that one
}

// UserHeader takes a field of the request. With proxied it is the word of a trusted
// network: it counts from there alone, and from elsewhere it is dropped, for engines may
// believe it too.
func UserHeader(name string, proxied bool) UserSettings {
	return UserSettings{lower: strings.ToLower(name), folded: string(foldName(nil, []byte(name))), proxied: proxied}
}

// UserCookie takes a cookie.
func UserCookie(name string) UserSettings { return UserSettings{cookie: name} }

func (u *UserSettings) none() bool { return u.lower == "" && u.cookie == "" }

// reads reports whether the user is read from a field of that name.
func (u *UserSettings) reads(name []byte) bool {
	return u.lower != "" && len(name) == len(u.lower) && http1.EqualFold(name, u.lower)
}

// identifiedUser is whom Identify has named for a value, so that a token is not verified for each
// request of a connection.
type identifiedUser struct {
	by    *Settings // under which it was so
	value string
	name  []byte // never changed
	until time.Time
}

// verifiedFor is how long a connection remembers a token. Its key may have been withdrawn since.
const verifiedFor = time.Minute

func (s *identifiedUser) holds(set *Settings, now time.Time) bool {
	return s.by == set && now.Before(s.until)
}

// identifyUser finds out who is asking; a problem when that is not to be believed.
func (d *Door) identifyUser(r *request) *problem {
	if r.signIn != nil {
		return d.identifyByPass(r)
	}
	u := &r.set.User
	if u.service != nil {
		return problemUnasked
	}
	identify := u.Identify
	if identify == nil {
		identify = d.cfg.Identify
	}
	if u.none() || identify == nil || u.proxied && !r.client.trusted {
		return nil
	}
	value, times := r.userValue()
	switch {
	case times > 1:
		return problemHead
	case len(value) == 0:
		return nil
	}
	name, err := r.conn.user(identify, r.set, value, r.began)
	if err != nil {
		d.log.Debug().Err(err).Bytes(fieldLogClient, r.client.addr.text).Msg("user not believed")
		return problemToken
	}
	r.user = name
	return nil
}

// userValue is what the field says that tells who is asking, and how often it is there.
func (r *request) userValue() (value []byte, times int) {
	u := &r.set.User
	if u.cookie == "" {
		for i := r.Find(u.lower, 0); i >= 0; i = r.Find(u.lower, i+1) {
			value = r.Value(i)
			times++
		}
		return value, times
	}
	return r.userCookie.value, r.userCookie.times
}

// userCookie is the cookie that tells who is asking, as it came in.
type userCookie struct {
	value []byte // the last one's
	times int
}

// readUserCookie notes a pair of a Cookie field if it tells who is asking.
func (r *request) readUserCookie(pair []byte) {
	if name, value, _ := bytes.Cut(trimBlank(pair), []byte("=")); string(name) == r.set.User.cookie {
		r.userCookie = userCookie{value, r.userCookie.times + 1}
	}
}

// user asks who it is, or remembers. Only what the connection has not said before costs an
// allocation.
func (c *clientConn) user(identify Identify, set *Settings, value []byte, now time.Time) ([]byte, error) {
	c = c.memory()
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := &c.identified; s.value == string(value) && s.holds(set, now) {
		return s.name, nil
	}
	text := string(value)
	name, until, err := identify(text)
	if err != nil {
		return nil, err
	}
	if soon := now.Add(verifiedFor); until.IsZero() || soon.Before(until) {
		until = soon
	}
	c.identified = identifiedUser{set, text, []byte(name), until}
	return c.identified.name, nil
}
