package doorcerts

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/fsm"
)

const (
	requestTimeout = 30 * time.Second
	pollTimeout    = 2 * time.Minute // some CAs leave a challenge pending if they cannot connect
	maxResponse    = 1 << 20
	maxRetryAfter  = 24 * time.Hour
)

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// client returns a client that obeys the egress rules, limits the size of responses, and notes when the CA limits requests.
func (a *attempt) client() (*acme.Client, error) {
	transport := a.Egress.Transport(http.ProxyFromEnvironment)
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	if text := fsm.ACMERoot.In(a.view); text != "" {
		roots, err := keypair.ParseRoots([]byte(text))
		if err != nil {
			return nil, fmt.Errorf("setting %s: %w", fsm.ACMERoot, err)
		}
		for _, root := range roots {
			pool.AddCert(root)
		}
	}
	transport.TLSClientConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12, Time: a.Now}
	var limitedURL string
	send := func(r *http.Request) (*http.Response, error) {
		if r.URL.Scheme != "https" {
			return nil, errors.New("the CA named a URL without https")
		}
		resp, err := transport.RoundTrip(r)
		if err != nil {
			return nil, err
		}
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponse)
		if limited(resp) {
			a.retryAfter, limitedURL = retryAfter(resp.Header.Get("Retry-After"), a.Now()), r.URL.String()
		} else if r.URL.String() == limitedURL { // acmez repeats a request after a 503, and this time the CA has handled it
			a.retryAfter = 0
		}
		return resp, nil
	}
	return &acme.Client{
		Directory: a.view.CA(), UserAgent: "usher", PollTimeout: pollTimeout,
		HTTPClient: &http.Client{Transport: roundTripper(send), Timeout: requestTimeout},
	}, nil
}

// limited reports whether a response tells the client to wait. RFC 8555 6.6 gives a rate limit a type, but no particular status,
// so it reads the body of an error, and replaces it with a copy.
func limited(resp *http.Response) bool {
	if resp.StatusCode < http.StatusBadRequest {
		return false
	}
	body, _ := io.ReadAll(resp.Body) // The request has failed anyway, and acmez reports what has arrived.
	_ = resp.Body.Close()
	resp.Body = io.NopCloser(bytes.NewReader(body))
	var p acme.Problem
	return resp.StatusCode == http.StatusTooManyRequests ||
		resp.StatusCode == http.StatusServiceUnavailable && resp.Header.Get("Retry-After") != "" ||
		json.Unmarshal(body, &p) == nil && p.Type == acme.ProblemTypeRateLimited
}

// retryAfter returns the positive delay that a Retry-After header requests in seconds or as a date.
func retryAfter(header string, now time.Time) time.Duration {
	wait, _ := time.ParseDuration(header + "s")
	if at, err := http.ParseTime(header); err == nil {
		wait = at.Sub(now)
	}
	return min(max(wait, time.Second), maxRetryAfter)
}

// account returns the cluster's account, and registers it if the CA does not know it. It looks the account up first, because many
// CAs accept an external account binding only once.
func (a *attempt) account(ctx context.Context, client *acme.Client) (acme.Account, error) {
	key, err := a.accountKey(ctx)
	if err != nil {
		return acme.Account{}, err
	}
	want := acme.Account{PrivateKey: key}
	found, err := client.GetAccount(ctx, want)
	if email := fsm.ACMEEmail.In(a.view); email != "" {
		want.Contact = []string{"mailto:" + email}
	}
	// A rejected lookup means that the CA does not know the key, unless the CA is only limiting requests.
	if _, refused := errors.AsType[acme.Problem](err); refused && a.retryAfter == 0 {
		return a.register(ctx, client, want)
	}
	if err == nil && want.Contact != nil && !slices.Equal(found.Contact, want.Contact) {
		want.Location = found.Location
		// Only warn if the update fails, because an outdated e-mail address must not prevent a renewal.
		if _, err := client.UpdateAccount(ctx, want); err != nil {
			a.Log.Warn().Err(err).Msg("cannot change the e-mail address of the ACME account")
		}
	}
	return found, err
}

func (a *attempt) register(ctx context.Context, client *acme.Client, account acme.Account) (acme.Account, error) {
	account.TermsOfServiceAgreed = true
	if id := fsm.ACMEEABID.In(a.view); id != "" {
		mac, err := a.Vault.Secret(a.view, fsm.SettingSecret(string(fsm.ACMEEABKey)))
		// CAs display the key in either alphabet of base64, with or without padding, so convert it to unpadded base64url.
		if err == nil {
			text := strings.NewReplacer("+", "-", "/", "_", "=", "").Replace(string(mac))
			err = account.SetExternalAccountBinding(ctx, client, acme.EAB{KeyID: id, MACKey: text})
		}
		if err != nil {
			return account, fmt.Errorf("set %s to the key that belongs to %s: %w", fsm.ACMEEABKey, fsm.ACMEEABID, err)
		}
	}
	return client.NewAccount(ctx, account)
}

// accountKey returns the key for the configured directory and external account. A new key is replicated before the CA sees it, so
// a failover never loses an account.
func (a *attempt) accountKey(ctx context.Context) (*ecdsa.PrivateKey, error) {
	name := fmt.Sprintf("acme-account/%.8x", sha256.Sum256([]byte(a.view.CA()+" "+fsm.ACMEEABID.In(a.view))))
	if a.view.Secret(name) != nil {
		der, err := a.Vault.Secret(a.view, name)
		if err != nil {
			return nil, err
		}
		return x509.ParseECPrivateKey(der)
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, err
	}
	row, err := a.Vault.Seal(a.view, name, der)
	if err != nil {
		return nil, err
	}
	_, err = a.Propose(ctx, &fsm.PutSecret{Name: name, KeyID: row.KeyID, Sealed: row.Sealed, If: fsm.Absent})
	return key, err
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }
