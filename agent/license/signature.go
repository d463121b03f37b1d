package license

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/scrypt"
)

// The marker lines of a signed license, in order.
const (
	markBegin = "-----BEGIN USHER LICENSE-----"
	markSign  = "-----SIGNATURE-----"
	markEnd   = "-----END USHER LICENSE-----"
)

// signatureDomain makes the signature of a license invalid for anything else.
const signatureDomain = "usher-license-1\x00"

// ErrChanged means that a signed file was changed after it was signed.
var ErrChanged = errors.New("the signature does not match the lines: the file was changed after it was signed")

// Sign signs plain license lines with a private key. It refuses lines that Parse or Terms would
// refuse.
func Sign(lines []byte, private string) ([]byte, error) {
	key, err := privateKey(private)
	if err != nil {
		return nil, err
	}
	f, err := Parse(lines)
	if err != nil {
		return nil, err
	}
	if f.Signer != "" {
		return nil, fmt.Errorf("it is already signed by %s: sign the plain lines", f.Signer)
	}
	if _, err := f.Accept(nil, time.Now()); err != nil {
		return nil, err
	}
	f.Signer = publicText(key)
	f.Signature = base64.RawURLEncoding.EncodeToString(ed25519.Sign(key, []byte(signatureDomain+f.Text)))
	out := f.Export()
	if len(out) > MaxBytes {
		return nil, errTooLarge()
	}
	return []byte(out), nil
}

// envelope formats a signed file, with lines short enough for mail.
func envelope(text, signer, signature string) string {
	half := len(signature) / 2
	return markBegin + "\n" + text + markSign + "\n" + signer + "\n" + signature[:half] + "\n" + signature[half:] + "\n" + markEnd + "\n"
}

// splitEnvelope separates the license lines from those of the signature. For a plain file seal is
// nil.
func splitEnvelope(rows []row) (body, seal []row, err error) {
	marks := []string{markBegin, markSign, markEnd}
	at := []int{-1, -1, -1}
	found := false
	for i, r := range rows {
		m := slices.Index(marks, r.text)
		if m < 0 {
			continue
		}
		if at[m] >= 0 {
			return nil, nil, Errors{}.with(r.number, "%s is already in line %d: a file must have only one license",
				marks[m], rows[at[m]].number)
		}
		at[m], found = i, true
	}
	if !found {
		return rows, nil, nil
	}
	if m := slices.Index(at, -1); m >= 0 {
		return nil, nil, fmt.Errorf("the line %s is missing: the signed license was cut off or edited: copy all of it", marks[m])
	}
	begin, sign, end := at[0], at[1], at[2]
	const alone = "a signed license must be alone in its file: remove the other text"
	switch {
	case !slices.IsSorted(at):
		return nil, nil, fmt.Errorf("the lines %s are not in this order: copy the signed license again", strings.Join(marks, ", "))
	case begin > 0:
		return nil, nil, Errors{}.with(rows[0].number, "there is text before %s: %s", markBegin, alone)
	case end < len(rows)-1:
		return nil, nil, Errors{}.with(rows[end+1].number, "there is text after %s: %s", markEnd, alone)
	case end-sign < 3: // The key and the signature need at least one line each.
		return nil, nil, Errors{}.with(rows[sign].number, "the signer's key and the signature must follow: copy the whole signed license")
	}
	return rows[begin+1 : sign], rows[sign+1 : end], nil
}

// verifySignature verifies the signature of f.Text. The signature may be split over any number of lines.
func (f *File) verifySignature(seal []row) error {
	if err := CheckPublic(seal[0].text); err != nil {
		return Errors{}.with(seal[0].number, "%s", err)
	}
	key, err := keyBytes(seal[0].text, publicPrefix)
	if err != nil {
		return err
	}
	f.Signer = seal[0].text
	for _, r := range seal[1:] {
		f.Signature += r.text
	}
	signature, ok := decodeExactly(f.Signature, ed25519.SignatureSize)
	if !ok {
		return Errors{}.with(seal[1].number, "the signature is damaged: copy the signed license again")
	}
	if !ed25519.Verify(key, []byte(signatureDomain+f.Text), signature) {
		return ErrChanged
	}
	return nil
}

// The text form of keys: the prefix, then 32 bytes in base64url.
const (
	privatePrefix = "usher-license-key-"
	publicPrefix  = "usher-license-signer-"
)

// NewKey creates a key pair as text. The private key signs licenses in its owner's name, and the public key verifies them.
func NewKey() (private, public string, err error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return "", "", fmt.Errorf("generate license key: %w", err)
	}
	return privatePrefix + base64.RawURLEncoding.EncodeToString(key.Seed()), publicText(key), nil
}

// PublicOf returns the public key of a private one.
func PublicOf(private string) (string, error) {
	key, err := privateKey(private)
	if err != nil {
		return "", err
	}
	return publicText(key), nil
}

// CheckPublic validates a public key. Each key has exactly one text, so texts can be compared.
func CheckPublic(text string) error {
	if strings.HasPrefix(text, privatePrefix) {
		return fmt.Errorf("this is a private key, which only its owner should have: the public one begins with %s", publicPrefix)
	}
	if _, err := keyBytes(text, publicPrefix); err != nil {
		return fmt.Errorf("the signer's public key %w", err)
	}
	return nil
}

// privateKey parses a private key, ignoring surrounding white space. Its errors never include the text.
func privateKey(text string) (ed25519.PrivateKey, error) {
	text = strings.TrimSpace(text)
	if strings.HasPrefix(text, publicPrefix) {
		return nil, fmt.Errorf("this is a public key: to sign you need the private one, which begins with %s", privatePrefix)
	}
	seed, err := keyBytes(text, privatePrefix)
	if err != nil {
		return nil, fmt.Errorf("the private key %w", err)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

func publicText(key ed25519.PrivateKey) string {
	return publicPrefix + base64.RawURLEncoding.EncodeToString(key[ed25519.SeedSize:])
}

// keyBytes decodes a key. Its errors have no subject, such as "must begin with ...", so that the caller can say which key is meant.
func keyBytes(text, prefix string) ([]byte, error) {
	rest, ok := strings.CutPrefix(text, prefix)
	if !ok {
		return nil, fmt.Errorf("must begin with %s", prefix)
	}
	key, ok := decodeExactly(rest, ed25519.SeedSize) // public keys have the same length
	if !ok {
		return nil, errors.New("is damaged or cut off: copy it again")
	}
	return key, nil
}

// decodeExactly decodes n bytes of canonical base64url.
func decodeExactly(text string, n int) ([]byte, bool) {
	b, err := base64.RawURLEncoding.DecodeString(text)
	return b, err == nil && len(b) == n && base64.RawURLEncoding.EncodeToString(b) == text
}

// ProofKeyBytes is the length of what ProofKey returns.
const ProofKeyBytes = 32

// ProofKey is a secret that two clusters share if they have the same license. It is derived from
// its serial, control number and text with scrypt (RFC 7914, 32 MiB and some 0.1 s), because a
// serial and a control number alone could be guessed.
func ProofKey(serial, control, text string) ([]byte, error) {
	sum := sha256.Sum256([]byte(text))
	var secret []byte
	for _, part := range []string{serial, control, string(sum[:])} { // length-prefixed, so that different licenses give different bytes
		secret = binary.BigEndian.AppendUint32(secret, uint32(len(part)))
		secret = append(secret, part...)
	}
	return scrypt.Key(secret, []byte("usher license 1"), 1<<15, 8, 1, ProofKeyBytes)
}

// Sealed is the secret part of an applied license: JSON, encrypted with a data key.
type Sealed struct {
	Control string `json:"control"` // the control number
	Key     []byte `json:"key"`     // ProofKey
}
