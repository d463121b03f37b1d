package door

import (
	"bytes"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Identify returns the user for a value of the header or cookie in Settings.User, and when that result expires. The zero time means
// never, and the name "" means anonymous. An error refuses the request with 401. Identify is safe for concurrent use.
type Identify func(value string) (name string, until time.Time, err error)

// UserSettings say which header, cookie or service identifies the user. With the zero value, users are anonymous.
type UserSettings struct {
	lower   string // the header name in lowercase
	folded  string // the header name, normalized by foldName
	cookie  string // name of a cookie to use instead of a header
	proxied bool
	service *authService // if set, it is used instead of a header or cookie

	Identify Identify // if set, it overrides Config.Identify
}

// UserHeader returns settings that read the user from a header. If proxied is true, the header is accepted only from trusted
// networks and is otherwise removed, because engines may trust it too.
func UserHeader(name string, proxied bool) UserSettings {
	return UserSettings{lower: strings.ToLower(name), folded: string(foldName(nil, []byte(name))), proxied: proxied}
}

// UserCookie returns settings that read the user from a cookie.
func UserCookie(name string) UserSettings { return UserSettings{cookie: name} }

func (u *UserSettings) none() bool { return u.lower == "" && u.cookie == "" }

// reads reports whether the user is read from the named header.
func (u *UserSettings) reads(name []byte) bool {
	return u.lower != "" && len(name) == len(u.lower) && http1.EqualFold(name, u.lower)
}

// identifiedUser caches a result of Identify, so that a token is not verified for every request on a connection.
type identifiedUser struct {
	by    *Settings // the settings under which it was verified
	value string
	name  []byte // never changed
	until time.Time
}

// verifiedFor is how long a connection caches a verified token. It is limited because the token's key may be revoked.
const verifiedFor = time.Minute

func (s *identifiedUser) holds(set *Settings, now time.Time) bool {
	return s.by == set && now.Before(s.until)
}

// identifyUser sets r.user. It returns a problem if the request cannot be authenticated.
func (d *Door) identifyUser(r *request) *page.Problem {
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
		return page.BadRequest
	case len(value) == 0:
		return nil
	}
	name, err := r.conn.user(identify, r.set, value, r.began)
	if err != nil {
		d.log.Debug().Err(err).Bytes(fieldLogClient, r.client.addr.Text).Msg("cannot identify the user")
		return page.BadToken
	}
	r.user = name
	return nil
}

// userValue returns the value of the header or cookie that identifies the user, and how often it occurs.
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

// userCookie is the request's cookie that identifies the user.
type userCookie struct {
	value []byte // the last value, if there are several
	times int
}

// readUserCookie records a name=value pair if it is the cookie that identifies the user.
func (r *request) readUserCookie(pair []byte) {
	if name, value, _ := bytes.Cut(trimBlank(pair), []byte("=")); string(name) == r.set.User.cookie {
		r.userCookie = userCookie{value, r.userCookie.times + 1}
	}
}

// user calls identify and caches the result. It allocates only for a value that is not cached.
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
