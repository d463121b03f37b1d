package mail

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"net/mail"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/mail/mailtest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

func TestSendDeliversSecurelyOrExplainsTheFailure(t *testing.T) {
	type replies = map[string]string
	for name, c := range map[string]struct {
		scheme, user, offers string
		replies              replies
		untrusted            bool
		sent, failure        string
	}{
		"no localhost in the greeting": {scheme: "smtp+plain", sent: "EHLO example.com"},
		"anonymous despite AUTH":       {scheme: "smtp", offers: "STARTTLS,AUTH PLAIN", sent: "example.com\nMAIL FROM:<u@example.com>"},
		"a lone dot in the text":       {scheme: "smtp+plain", sent: "\n..\nend"},
		"implicit TLS":                 {scheme: "smtps", user: "u", offers: "AUTH LOGIN PLAIN", sent: "AUTH PLAIN AHUAcA=="},
		"only LOGIN": {
			scheme: "smtp", user: "u", offers: "STARTTLS,AUTH LOGIN", sent: "AUTH LOGIN\ndQ==\ncA==\nMAIL",
			replies: replies{"AUTH": "334 VXNlcg==", "dQ==": "334 UGFzcw==", "cA==": "235 ok"},
		},
		"no STARTTLS":           {scheme: "smtp", failure: "use smtp+plain://"},
		"password in plaintext": {scheme: "smtp+plain", user: "u", offers: "AUTH PLAIN", failure: "never sent unencrypted"},
		"unknown CA":            {scheme: "smtp", offers: "STARTTLS", untrusted: true, failure: "unknown authority"},
		"wrong password":        {scheme: "smtps", user: "u", replies: replies{"AUTH": "535 no"}, failure: "smtp.user: 535"},
		"a quoted command": {
			scheme: "smtps", user: "u", offers: "AUTH PLAIN", replies: replies{"AUTH": "501 bad AHUAcA=="}, failure: "bad (secret)",
		},
		"an IMAP port":        {scheme: "smtp", replies: replies{"": "* OK IMAP"}, failure: "check the scheme and port"},
		"a stalled greeting":  {scheme: "smtp", replies: replies{"": "220-wait"}, failure: "no greeting"},
		"greylisting":         {scheme: "smtp+plain", replies: replies{"RCPT": "450 later"}, failure: "recipient: 450"},
		"rejected at the end": {scheme: "smtp+plain", replies: replies{".": "554 spam"}, failure: "message: 554"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			host := memnet.New().Host("mail", "10.0.0.1")
			ln, err := host.Listen(ctx, "tcp", "10.0.0.1:25")
			testkit.OK(t, err)
			server := &mailtest.Server{Extensions: strings.Split(c.offers, ","), Replies: c.replies, TLS: c.scheme == "smtps"}
			s := Server{c.scheme + "://10.0.0.1:25", "Überwachung <u@example.com>", c.user, "p", x509.NewCertPool(), host.DialContext}
			if ca := server.Start(t, ln); !c.untrusted {
				s.Roots.AppendCertsFromPEM([]byte(ca))
			}
			err = s.Send(ctx, "ops@example.com", "subject", "start\n.\nend")
			if (err == nil) != (c.failure == "") || !strings.Contains(fmt.Sprint(err), c.failure) ||
				!strings.Contains(server.Transcript(), c.sent) {
				t.Errorf("%s: Send = %v, want the error %q and %q in the transcript:\n%s",
					name, err, c.failure, c.sent, server.Transcript())
			}
		})
	}
}

func TestCheckSettingRejectsInvalidServersAndSenders(t *testing.T) {
	for key, values := range map[string][]string{
		"smtp.server": {"mail:25", "http://mail", "smtp://u:s3cret@mail", "smtp://mail:0", "smtp://mail:99999", "smtp://mail/x"},
		"smtp.from":   {"usher", "a@example.com, b@example.com", "a@example.com\r\nBcc: b@example.com"},
	} {
		for _, value := range values {
			if err := CheckSetting(key, value); err == nil || strings.Contains(err.Error(), "s3cret") {
				t.Errorf("CheckSetting(%s, %q) = %v, want an error without the password", key, value, err)
			}
		}
	}
}

func FuzzCompose(f *testing.F) {
	for _, text := range []string{"x\r\nBcc: b@example.com", strings.Repeat("ü", 2000), "=?utf-8?q?x?=", "smtp://[::1]"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = parseServer(text)
		a := &mail.Address{Address: "a@example.com"}
		b := compose(a, a, text[:min(len(text), 400)], text)
		if m, err := mail.ReadMessage(bytes.NewReader(b)); err != nil || len(m.Header) != 9 || m.Header.Get("Message-ID") == "" {
			t.Fatalf("ReadMessage = %v, want a message with 9 headers and a Message-ID:\n%s", err, b)
		}
		for line := range bytes.Lines(b) {
			if len(line) > 1000 {
				t.Fatalf("a line has %d bytes, want at most 1000", len(line))
			}
		}
	})
}
