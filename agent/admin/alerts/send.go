package alerts

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/mail"
	"github.com/ushercluster/usher/fsm"
)

// sendTimeout is generous, because giving up on a slow receiver that then accepts the message causes a duplicate.
const sendTimeout = 30 * time.Second

// attempt sends one message. It returns why that failed, without the address, or "" on success.
func (h *Service) attempt(ctx context.Context, v fsm.View, r *fsm.Receiver, l *lane, changes []change) (failure string) {
	n := api.Notification{
		Cluster: api.ClusterRef{ID: v.Cluster().UUID, Name: v.Cluster().Name}, Node: rest.RefOf(v, h.Backend.ID()).Name,
		Receiver: r.Name, Dropped: r.Progress.Dropped,
	}
	for _, c := range changes {
		n.Alerts = append(n.Alerts, c.public())
	}
	address, err := h.Open(fsm.ReceiverSecret(r.Name))
	if err == nil {
		err = h.send(ctx, v, r, string(address), n)
	}
	// Send the substitute immediately. If the receiver accepts it, the refusal was caused by the alert's content, and not by an
	// outage of the receiver that has just ended.
	if len(changes) == 1 && l.refusals+1 >= maxRefusals && refusesContent(err) {
		n.Alerts[0] = substitute(n.Alerts[0], r.Name)
		if h.send(ctx, v, r, string(address), n) == nil {
			h.Log.Warn().Str("receiver", r.Name).Str("warning", changes[0].Warning).Msg("a receiver refuses a warning; sent a substitute")
			err = nil
		}
	}
	l.schedule(time.Now(), len(changes), err)
	if err == nil {
		h.Log.Info().Str("receiver", r.Name).Int("alerts", len(changes)).Msg("receiver notified")
		return ""
	}
	failure = oneLine(redact(err.Error(), string(address)), 400)
	if ctx.Err() == nil {
		h.Log.Warn().Str("receiver", r.Name).Str("error", failure).Msg("cannot notify a receiver; will retry")
	}
	return failure
}

// redact removes a mailbox or a URL's host from an error's text. Some services put their secret in the host name.
func redact(text, address string) string {
	if u, err := url.Parse(address); err == nil && u.Hostname() != "" {
		address = u.Hostname()
	} else if a, err := mail.ParseAddress(address); err == nil {
		address = a.Address
	}
	if secret, err := regexp.Compile(`(?i)` + regexp.QuoteMeta(address)); err == nil && address != "" {
		return secret.ReplaceAllString(text, "(address)")
	}
	return text
}

func (h *Service) send(ctx context.Context, v fsm.View, r *fsm.Receiver, address string, n api.Notification) error {
	n.Summary = summary(n)
	var roots *x509.CertPool
	if r.CA != "" {
		roots = x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(r.CA))
	}
	if r.Format != api.ReceiverEmail {
		transport := h.Egress.Transport(nil)
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
		return withTimeout(ctx, func(ctx context.Context) error { return post(ctx, transport, r.Format, address, payload(r.Format, n)) })
	}
	s := mail.Server{
		URL: fsm.SMTPServer.In(v), From: fsm.SMTPFrom.In(v), User: fsm.SMTPUser.In(v), Roots: roots, Dial: h.Egress.DialContext,
	}
	if fsm.SMTPPassword.In(v) != "" {
		password, err := h.Open(fsm.SettingSecret(string(fsm.SMTPPassword)))
		if err != nil {
			return err
		}
		s.Password = string(password)
	}
	body := strings.Join(paragraphs(n, false), "\n\n") + "\n"
	return h.signIns.try(ctx, s, v.AlarmTest(0), func(ctx context.Context) error { return s.Send(ctx, address, n.Summary, body) })
}

func withTimeout(ctx context.Context, send func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	err := send(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("timed out after %s: %w", sendTimeout, err)
	}
	return err
}

// signInPause is how long credentials that the mail server refused are not tried again, so that an outdated password does not
// lock the account.
const signInPause = 15 * time.Minute

// signInGate lets one e-mail receiver at a time sign in to the mail server. While no receiver is signing in, the channel holds the
// last refused sign-in.
type signInGate chan refusedSignIn

type refusedSignIn struct {
	server, user, password string
	test                   *fsm.AlarmTest
	until                  time.Time
	err                    error
}

// try calls send, unless the server has recently refused the same credentials and no test alarm was raised since.
func (g signInGate) try(ctx context.Context, s mail.Server, test *fsm.AlarmTest, send func(context.Context) error) error {
	if s.User == "" {
		return withTimeout(ctx, send)
	}
	last := <-g // This wait is bounded, because the gate's holder stops sending after sendTimeout.
	defer func() { g <- last }()
	if last.server == s.URL && last.user == s.User && last.password == s.Password && last.test == test && time.Now().Before(last.until) {
		return last.err
	}
	err := withTimeout(ctx, send)
	if last = (refusedSignIn{}); errors.Is(err, mail.ErrSignIn) {
		last = refusedSignIn{s.URL, s.User, s.Password, test, time.Now().Add(signInPause), err}
	}
	return err
}

// statusError is a webhook's refusal. It omits the body, which may repeat the URL.
type statusError struct {
	status     int
	retryAfter time.Duration
}

func (e *statusError) Error() string {
	return fmt.Sprintf("the webhook responded with %d %s", e.status, http.StatusText(e.status))
}

// post sends a body to a webhook. It avoids http.Client, which quotes the URL in its errors, and follows a redirect with a GET
// that delivers nothing.
func post(ctx context.Context, transport http.RoundTripper, format, address string, body any) error {
	b, err := json.Marshal(body)
	if err != nil {
		return err
	}
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(b))
	if err != nil {
		return errors.New("the address is not a URL")
	}
	req.Header = http.Header{"Content-Type": {"application/json"}, "User-Agent": {"usher"}}
	if user := req.URL.User; user != nil {
		password, _ := user.Password()
		req.SetBasicAuth(user.Username(), password)
	}
	res, err := transport.RoundTrip(req)
	if network := new(net.OpError); err != nil && connected.Load() && ctx.Err() == nil && !errors.As(err, &network) {
		// Replace the original error, because it quotes the response, which may repeat the secret URL.
		return errors.New("the webhook did not respond with valid HTTP")
	}
	if err != nil {
		return err
	}
	defer res.Body.Close()
	status := res.StatusCode
	if status/100 == 2 && format == api.ReceiverTeams {
		status = teamsStatus(status, res.Body)
	}
	if status/100 == 2 {
		return nil
	}
	seconds, _ := strconv.ParseInt(res.Header.Get("Retry-After"), 10, 32)
	return &statusError{status, time.Duration(seconds) * time.Second}
}

var teamsFailure = regexp.MustCompile(`Microsoft Teams endpoint returned HTTP error ([45]\d\d)`)

// teamsStatus returns the real status of a successful response. A Teams connector reports throttling and other failures only in the body.
func teamsStatus(status int, body io.Reader) int {
	text, _ := io.ReadAll(io.LimitReader(body, 4<<10)) // A broken body does not revoke the status, and a retry could cause a duplicate.
	if m := teamsFailure.FindSubmatch(text); m != nil {
		status, _ = strconv.Atoi(string(m[1])) // The pattern matches only digits.
	}
	return status
}
