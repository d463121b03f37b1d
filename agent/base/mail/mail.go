// Package mail submits plain-text messages to an SMTP server.
package mail

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/mail"
	"net/smtp"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Server says how to submit mail. The texts are the values of the smtp.* settings.
type Server struct {
	URL, From, User, Password string
	Roots                     *x509.CertPool // nil for the system's
	Dial                      func(ctx context.Context, network, addr string) (net.Conn, error)
}

// ErrNotConfigured means that a required setting is empty.
var ErrNotConfigured = errors.New("e-mail needs the settings smtp.server and smtp.from")

// Permanent refusals, which the errors of Send wrap.
var (
	ErrSignIn  = errors.New("sign in as smtp.user")
	ErrMessage = errors.New("the mail server rejected the message")
)

// refusal describes a failed step. It wraps the step's error only if the server has refused it permanently.
func refusal(step, err error, text string) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok && reply.Code/100 == 5 {
		return fmt.Errorf("%w: %s", step, text)
	}
	return errors.New(step.Error() + ": " + text)
}

// CheckSetting validates the value of an smtp.* setting, and ignores other keys.
func CheckSetting(key, value string) (err error) {
	switch {
	case value == "":
	case key == "smtp.server":
		_, err = parseServer(value)
	case key == "smtp.from":
		_, err = ParseAddress(value)
	}
	return err
}

// parseServer returns the server's URL with an explicit port.
func parseServer(text string) (*url.URL, error) {
	bad := errors.New("write smtp://HOST:PORT for STARTTLS, smtps://HOST:PORT for TLS, or smtp+plain://HOST:PORT for no encryption; " +
		"credentials belong in smtp.user and smtp.password")
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return nil, bad
	}
	usual := map[string]string{"smtp": "587", "smtps": "465", "smtp+plain": "25"}[u.Scheme]
	port := cmp.Or(u.Port(), usual)
	if n, err := strconv.ParseUint(port, 10, 16); usual == "" || err != nil || n == 0 {
		return nil, bad
	}
	u.Host = net.JoinHostPort(u.Hostname(), port)
	return u, nil
}

// ParseAddress reads one address, with or without a display name. The error does not quote the text.
func ParseAddress(text string) (*mail.Address, error) {
	a, err := mail.ParseAddress(text)
	if err != nil || strings.ContainsFunc(a.Address, func(r rune) bool { return r <= ' ' || r > '~' || r == '<' || r == '>' }) {
		return nil, errors.New("write one e-mail address in ASCII, such as ops@example.com")
	}
	return a, nil
}

// Send returns nil once the server has accepted the message. It gives up when ctx ends.
func (s Server) Send(ctx context.Context, recipient, subject, body string) error {
	if s.URL == "" || s.From == "" {
		return ErrNotConfigured
	}
	u, badServer := parseServer(s.URL)
	from, badFrom := ParseAddress(s.From)
	to, badTo := ParseAddress(recipient)
	if err := cmp.Or(badServer, badFrom, badTo); err != nil {
		return err
	}
	conn, err := s.Dial(ctx, "tcp", u.Host)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	c, err := s.greet(limitedConn{conn, io.LimitReader(conn, 1<<20)}, u, domainOf(from))
	if err != nil {
		return err
	}
	if err := c.Mail(from.Address); err != nil {
		return fmt.Errorf("the mail server rejected smtp.from: %w", err)
	}
	if err := c.Rcpt(to.Address); err != nil {
		return fmt.Errorf("the mail server rejected the recipient: %w", err)
	}
	w, err := c.Data()
	if err == nil {
		_, err = w.Write(compose(from, to, subject, body))
		err = cmp.Or(err, w.Close())
	}
	if err != nil {
		return refusal(ErrMessage, err, err.Error())
	}
	_ = c.Quit() // The message was accepted, so reporting an error would only cause a duplicate.
	return nil
}

// greet encrypts and authenticates a connection. It never falls back to plaintext.
func (s Server) greet(conn net.Conn, u *url.URL, domain string) (*smtp.Client, error) {
	config := &tls.Config{ServerName: u.Hostname(), RootCAs: s.Roots, MinVersion: tls.VersionTLS12}
	if u.Scheme == "smtps" {
		conn = tls.Client(conn, config)
	}
	c, err := smtp.NewClient(conn, u.Hostname())
	if err == nil {
		err = c.Hello(domain) // Many servers reject the default, localhost.
	}
	if err != nil {
		return nil, fmt.Errorf("no greeting from the mail server; check the scheme and port in smtp.server: %w", err)
	}
	if u.Scheme == "smtp" {
		if ok, _ := c.Extension("STARTTLS"); !ok {
			return nil, errors.New("the mail server does not offer STARTTLS; to send unencrypted mail, use smtp+plain:// in smtp.server")
		}
		if err := c.StartTLS(config); err != nil {
			return nil, fmt.Errorf("start TLS with the mail server: %w", err)
		}
	}
	if s.User != "" {
		if err := c.Auth(&login{[]string{s.User, s.Password}}); err != nil {
			text := err.Error() // Remove the password from the error, because some servers quote the command that contained it.
			for _, sent := range []string{"\x00" + s.User + "\x00" + s.Password, cmp.Or(s.Password, s.User)} {
				text = strings.ReplaceAll(text, base64.StdEncoding.EncodeToString([]byte(sent)), "(secret)")
			}
			return nil, refusal(ErrSignIn, err, text)
		}
	}
	return c, nil
}

// login implements smtp.Auth with PLAIN, or with LOGIN, which Exchange requires and net/smtp lacks.
type login struct{ replies []string }

func (l *login) Start(server *smtp.ServerInfo) (string, []byte, error) {
	switch {
	case !server.TLS:
		return "", nil, errors.New("passwords are never sent unencrypted; use smtp:// or smtps://, or unset smtp.user")
	case slices.Contains(server.Auth, "PLAIN"):
		return "PLAIN", []byte("\x00" + strings.Join(l.replies, "\x00")), nil
	}
	return "LOGIN", nil, nil
}

func (l *login) Next(_ []byte, more bool) (reply []byte, err error) {
	switch {
	case more && len(l.replies) == 0:
		err = errors.New("unexpected challenge")
	case more:
		reply, l.replies = []byte(l.replies[0]), l.replies[1:]
	}
	return reply, err
}

// limitedConn bounds the responses, which net/smtp would read without a limit.
type limitedConn struct {
	net.Conn
	r io.Reader
}

func (c limitedConn) Read(p []byte) (int, error) { return c.r.Read(p) }

func domainOf(a *mail.Address) string { return a.Address[strings.LastIndexByte(a.Address, '@')+1:] }

func compose(from, to *mail.Address, subject, body string) []byte {
	// Break up "=?" in the subject, because mail programs would decode the text after it as a MIME encoded word.
	subject = mime.QEncoding.Encode("utf-8", strings.ReplaceAll(subject, "=?", "= ?"))
	var b bytes.Buffer
	fmt.Fprintf(&b, "From: %s\r\nTo: %s\r\nSubject: %s\r\nDate: %s\r\nMessage-ID: <%s@%s>\r\n", from, to,
		strings.ReplaceAll(subject, "?= =?", "?=\r\n =?"), time.Now().Format(time.RFC1123Z), rand.Text(), domainOf(from))
	b.WriteString("Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n" +
		"Content-Transfer-Encoding: quoted-printable\r\n\r\n")
	w := quotedprintable.NewWriter(&b)
	_, _ = io.WriteString(w, body) // Writing to a buffer cannot fail.
	_ = w.Close()
	return b.Bytes()
}
