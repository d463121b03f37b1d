package user

import (
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/json" // encoding/json would take a private claim "Exp" for "exp" (RFC 7519 4)
	"github.com/go-jose/go-jose/v4/jwt"
)

const (
	maxToken = 16 << 10    // Entra ID lists up to 200 groups, which take 11 KiB
	leeway   = time.Minute // allowed clock skew between the issuer and this machine
)

// Why a token is refused. Users are not told the reason.
var (
	errTokenForm        = errors.New("the token is malformed")
	errTokenSize        = errors.New("the token is larger than 16 KiB")
	errTokenAlgorithm   = errors.New("the token's algorithm is not allowed")
	errTokenExtension   = errors.New("the token has an unsupported extension")
	errTokenKey         = errors.New("the token is signed with an unknown key")
	errTokenSignature   = errors.New("the token's signature is wrong")
	errTokenNoExpiry    = errors.New("the token has no expiry time")
	errTokenExpired     = errors.New("the token has expired")
	errTokenNotYetValid = errors.New("the token is not valid yet")
	errTokenAudience    = errors.New("the token's audience does not match user.jwt_audience")
	errTokenIssuer      = errors.New("the token is from another issuer")
)

// claims holds the claims that are checked (RFC 7519 4.1), and a map of all claims keyed by name. Unlike jwt.Claims, it does not
// parse the unchecked claims, and keeps times in a form whose range can be checked.
type claims struct {
	Issuer    string        `json:"iss"`
	Audience  *jwt.Audience `json:"aud"`
	Expiry    *float64      `json:"exp"`
	NotBefore *float64      `json:"nbf"`

	all map[string]json.RawMessage
}

// parse reads a token in compact form whose algorithm is allowed. It does not verify the signature.
func parse(token string, allowed []string) (*jose.JSONWebSignature, error) {
	if len(token) > maxToken {
		return nil, errTokenSize
	}
	// go-jose ignores the spare bits of base64, which would give each token several spellings.
	for part := range strings.SplitSeq(token, ".") {
		if _, err := base64.RawURLEncoding.Strict().DecodeString(part); err != nil {
			return nil, errTokenForm
		}
	}
	var algorithms []jose.SignatureAlgorithm
	for _, name := range []string{HS256, RS256, ES256, EdDSA, ed25519Name} {
		if slices.Contains(allowed, algorithm(name)) {
			algorithms = append(algorithms, jose.SignatureAlgorithm(name))
		}
	}
	s, err := jose.ParseSignedCompact(token, algorithms)
	var other *jose.ErrUnexpectedSignatureAlgorithm
	switch {
	case errors.As(err, &other):
		return nil, fmt.Errorf("%w: %.16q", errTokenAlgorithm, other.Got)
	case err != nil:
		return nil, errTokenForm
	}
	// go-jose supports unencoded payloads (RFC 7797), which JWTs must not use.
	if extra := s.Signatures[0].Header.ExtraHeaders; extra["crit"] != nil || extra["b64"] != nil {
		return nil, errTokenExtension
	}
	return s, nil
}

func readClaims(payload []byte) (claims, error) {
	var c claims
	if json.Unmarshal(payload, &c) != nil || json.Unmarshal(payload, &c.all) != nil {
		return claims{}, errTokenForm
	}
	return c, nil
}

// text is a string claim; "" if it is missing or not a string.
func (c claims) text(name string) string {
	var s string
	if json.Unmarshal(c.all[name], &s) != nil {
		return ""
	}
	return s
}

// validate checks the token's times, issuer and audience. It returns until when the token is valid.
func (c claims) validate(cfg Config, now time.Time) (time.Time, error) {
	end, ok := numericDate(c.Expiry)
	switch {
	case c.Expiry == nil:
		return time.Time{}, errTokenNoExpiry
	case !ok:
		return time.Time{}, errTokenForm
	case !now.Before(end.Add(leeway)):
		return time.Time{}, errTokenExpired
	}
	if c.NotBefore != nil {
		from, ok := numericDate(c.NotBefore)
		if !ok {
			return time.Time{}, errTokenForm
		}
		if now.Before(from.Add(-leeway)) {
			return time.Time{}, errTokenNotYetValid
		}
	}
	if cfg.Issuer != "" && c.Issuer != cfg.Issuer {
		return time.Time{}, errTokenIssuer
	}

	// A token that names its audience is for no one else, even if no audience is configured (RFC 7519 4.1.3).
	isForOthers := c.Audience != nil && !c.Audience.Contains(cfg.Audience)
	lacksAudience := c.Audience == nil && cfg.Audience != ""
	if isForOthers || lacksAudience {
		return time.Time{}, errTokenAudience
	}
	return end.Add(leeway), nil
}

// numericDate converts a NumericDate (RFC 7519 2) to a time. It returns false if the value is missing or out of range.
func numericDate(seconds *float64) (time.Time, bool) {
	if seconds == nil || math.IsNaN(*seconds) || *seconds < 0 || *seconds > 1<<40 {
		return time.Time{}, false
	}
	return time.Unix(int64(*seconds), 0), true
}

// verify returns the claims of a token if one of the keys signed it.
func verify(token string, allowed []string, keys []Key) (claims, error) {
	s, err := parse(token, allowed)
	if err != nil {
		return claims{}, err
	}
	header, refusal := s.Signatures[0].Header, errTokenKey
	for _, k := range keys {
		// A key without an ID, such as one from a PEM file, is tried for any token, and so is any key for a token without an ID.
		if k.Algorithm != algorithm(header.Algorithm) || header.KeyID != "" && k.ID != "" && k.ID != header.KeyID {
			continue
		}
		if payload, err := s.Verify(k.verifier); err == nil {
			return readClaims(payload)
		}
		refusal = errTokenSignature
	}
	return claims{}, refusal
}
