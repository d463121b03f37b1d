package signin

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/page"
)

// A SAML provider has the browser post its response from another site. Browsers send no cookies with that request (SameSite), so
// the door cannot yet tell whether this browser started the login. It seals the result and redirects:
//
//	POST callback           has the state and the provider's response   identifies the user and the login
//	GET callback?answer=    has the same data, sealed                   signs in if the login's cookie is present
const (
	maxPosted  = 512 << 10
	postedLife = time.Minute

	// maxKeptPages limits the total bytes of return paths in a browser's login cookies, because proxies limit the Cookie header.
	maxKeptPages = 1500
)

// shortenState moves the page to return to from st into the login cookie, so that the sealed state fits into the 80 bytes that
// SAML allows for RelayState (saml-bindings-2.0-os 3.4.3). If the browser's cookies have no room, the state stays long.
func (x *flow) shortenState(st *loginState, l *pendingLogin) {
	if _, posts := x.Settings.Provider.(PostingProvider); !posts {
		return
	}
	size := len(st.back)
	for _, other := range x.logins() {
		if other != nil {
			size += len(other.back)
		}
	}
	if size <= maxKeptPages {
		l.back, st.back = st.back, "/"
	}
}

// postedAnswer is the data sealed into the redirect.
type postedAnswer struct {
	at      time.Time // in whole seconds
	refused bool      // the user is not allowed
	left    int       // number of groups that did not fit into the cookie
	by      string    // why the user is allowed or refused
	state   loginState
	pass    *pass.Pass
}

func (a *postedAnswer) encode() ([]byte, error) {
	b := binary.BigEndian.AppendUint64(nil, uint64(a.at.Unix())) //nolint:gosec // the conversion round-trips
	b = binary.BigEndian.AppendUint32(b, uint32(a.left))         //nolint:gosec // limited by maxPosted
	refused := byte(0)
	if a.refused {
		refused = 1
	}
	b = append(b, refused)
	for _, text := range []string{a.by, string(a.state.encode())} {
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(text))), text...) //nolint:gosec // limited by the size of sealed data
	}
	p, err := a.pass.Encode()
	return append(b, p...), err
}

func decodePosted(b []byte) (*postedAnswer, bool) {
	const fixed = 8 + 4 + 1
	if len(b) < fixed {
		return nil, false
	}
	//nolint:gosec // the conversion round-trips
	a := &postedAnswer{at: time.Unix(int64(binary.BigEndian.Uint64(b)), 0), left: int(binary.BigEndian.Uint32(b[8:])), refused: b[12] == 1}
	b = b[fixed:]
	var texts [2]string
	for i := range texts {
		if len(b) < 2 || len(b)-2 < int(binary.BigEndian.Uint16(b)) {
			return nil, false
		}
		n := int(binary.BigEndian.Uint16(b))
		texts[i], b = string(b[2:2+n]), b[2+n:]
	}
	var ok bool
	if a.state, ok = decodeState([]byte(texts[1])); !ok {
		return nil, false
	}
	var err error
	a.by = texts[0]
	a.pass, err = pass.Decode(b)
	return a, err == nil
}

// finishPosted serves the callback for a PostingProvider.
func (x *flow) finishPosted(p PostingProvider) {
	switch {
	case x.Directory == nil:
		x.refuse(page.NotReady)
	case x.HTTP.Method == http.MethodPost:
		x.readPosted(p)
	case x.HTTP.Method == http.MethodGet:
		x.redeemPosted()
	default:
		x.refuse(page.MethodNotAllowed)
	}
}

// readPosted verifies the provider's response and redirects the browser to the callback with the sealed result.
func (x *flow) readPosted(p PostingProvider) {
	form, ok := x.ReadForm(maxPosted)
	if !ok {
		return
	}
	if form.Get("RelayState") == "" || form.Get("SAMLResponse") == "" { // no door started this sign-in
		x.refuse(problemNoLogin)
		return
	}
	st, ok := x.openState(form.Get("RelayState"))
	if !ok {
		return
	}
	from := x.Client.IP
	if pr := x.svc.callbacks.enter(from, x.svc.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), providerTimeout)
	defer cancel()
	u, err := p.Read(ctx, x.callback(), form.Get("SAMLResponse"), account.Login{ID: requestID(st.mark[:])})
	x.svc.callbacks.leave(from, x.svc.cfg.Now(), err != nil)
	var e *account.Error
	if errors.As(err, &e) && e.Kind == account.Unbelieved && st.tries < maxTries { // the browser may have resubmitted an old page
		x.svc.log.Info().Err(err).Bytes(logClient, x.Client.Text).Msg("invalid sign-in response from the provider; retrying")
		x.tryAgain(st)
		return
	}
	a := &postedAnswer{at: x.svc.cfg.Wall(), state: *st}
	if err != nil {
		if pr := x.loginProblem(err); pr != problemNotAllowed {
			x.refuseLogin(st.back, pr)
			return
		}
		x.reportNoGroups(e.User)
		a.refused, a.by, a.pass = true, x.denial, &pass.Pass{Name: fmt.Sprintf("%.64s", e.User)}
	} else if a.pass, _ = x.newPass(u); a.pass == nil { // the user name cannot be used
		a.refused, a.by, a.pass = true, x.denial, &pass.Pass{Name: fmt.Sprintf("%.64s", u.Name)}
	} else {
		a.by, a.pass.Until = u.By, u.Until
		var salt [8]byte
		if _, err := io.ReadFull(x.svc.cfg.Rand, salt[:]); err != nil {
			x.svc.log.Error().Err(err).Msg("cannot generate random bytes for a sign-in cookie")
			x.refuse(page.Internal)
			return
		}
		a.pass.Salt = binary.BigEndian.Uint64(salt[:]) | 1
		a.left = x.Settings.describe(a.pass, u)
	}
	text, err := x.svc.sealShort(pass.Posted, a.pass, a.encode)
	if err != nil {
		x.svc.log.Error().Err(err).Str(logUser, a.pass.Name).Msg("cannot seal the provider's response")
		x.refuse(page.Internal)
		return
	}
	x.redirect(x.callback() + "?answer=" + text)
}

// redeemPosted signs the user in if this browser started the login.
func (x *flow) redeemPosted() {
	q, err := url.ParseQuery(x.Query)
	if err != nil {
		x.refuse(problemNoLogin)
		return
	}
	plain, err := x.svc.cfg.Sealer.Open(pass.Posted, q.Get("answer"))
	if errors.Is(err, pass.ErrNewKey) {
		x.refuse(page.UnknownKey)
		return
	}
	a, ok := decodePosted(plain)
	if err != nil || !ok {
		x.refuse(problemNoLogin)
		return
	}
	slot, l := x.loginOf(&a.state)
	if l != nil && l.back != "" {
		a.state.back, l.back = l.back, "" // take back the return page, which shortenState moved into the login cookie
	}
	// The login belongs to another browser, was already used, or has expired.
	if age := x.svc.cfg.Wall().Sub(a.at); l == nil || age > postedLife || age < -postedLife {
		x.beginAgain(&a.state)
		return
	}
	hostRequest, _ := pass.DecodeAsk([]byte(a.state.back)) // nil if back is a path on this host, not another host's request
	if a.refused {
		x.User, x.denial = a.pass.Name, a.by
		x.setSignInCookie(cookie.Login(slot), "", 0)
		x.revokePass()
		x.endPassOf(hostRequest)
		x.refuseLogin(a.state.back, problemNotAllowed)
		return
	}
	if pr := x.completePass(a.pass, hostRequest, a.by, func() int { return a.left }); pr != nil {
		x.refuse(pr)
		return
	}
	if x.svc.cfg.Member != nil { // use the cookie's groups, because the group names are no longer available
		x.svc.ReportMembership(x.HTTP.Context(), Membership{User: a.pass.Name, In: a.pass.In})
	}
	x.loginEnded(slot, l)
	x.redirectBack(a.state.back)
}

// ownMetadata serves this site's SAML metadata, which is public.
func (x *flow) ownMetadata() {
	p, ok := x.Settings.Provider.(PostingProvider)
	if !ok || x.Settings.URL == "" {
		x.refuse(page.NotFound)
		return
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), providerTimeout)
	defer cancel()
	b, err := p.OwnMetadata(ctx, x.callback())
	if err != nil {
		x.svc.log.Error().Func(logs.Notify("SAML metadata")).Err(err).Str("provider", x.Settings.Name).
			Msg("cannot generate the metadata for the provider")
		x.refuse(page.Internal)
		return
	}
	x.Send(http.StatusOK, "application/samlmetadata+xml", b)
}
