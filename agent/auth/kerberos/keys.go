package kerberos

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/cryptobyte"
)

const (
	maxFile = 64 << 10
	maxKeys = 64

	// formerLife is how long old keys stay valid after the keytab is replaced. Tickets last ten hours in Windows domains, and
	// usually a day elsewhere.
	formerLife = 24 * time.Hour
)

// Key is a key with which the tickets for a service are encrypted.
type Key struct {
	Service string `json:"service"` // HTTP/bi.example.com
	Realm   string `json:"realm"`   // CORP.EXAMPLE
	Version uint32 `json:"version"` // increases whenever the service account's password changes
	Type    int32  `json:"type"`    // encryption type (RFC 3961 8)
	Secret  secret `json:"secret"`
	Until   int64  `json:"until,omitempty"` // expiry in Unix seconds; 0 means never
}

// secret keeps keys out of logs and errors.
type secret []byte

func (secret) String() string   { return "(secret)" }
func (secret) GoString() string { return "(secret)" }

func (k *Key) String() string {
	return fmt.Sprintf("%s@%s, key %d, %s", k.Service, k.Realm, k.Version, typeName(k.Type))
}

// Encryption types.
const (
	aes128SHA1   = 17
	aes256SHA1   = 18
	aes128SHA256 = 19
	aes256SHA384 = 20
	rc4          = 23
)

func typeName(t int32) string {
	switch t {
	case 1, 2, 3:
		return "DES"
	case 16:
		return "triple DES"
	case aes128SHA1:
		return "AES-128"
	case aes256SHA1:
		return "AES-256"
	case aes128SHA256:
		return "AES-128 with SHA-256"
	case aes256SHA384:
		return "AES-256 with SHA-384"
	case rc4:
		return "RC4"
	}
	return fmt.Sprintf("encryption %d", t)
}

func isAES(t int32) bool { return t >= aes128SHA1 && t <= aes256SHA384 }

// Keys holds the keys of one service, which may have several names.
type Keys []Key

var errKeytab = errors.New("the file is not a keytab, or is truncated")

// ReadKeytab returns the keys for HTTP services in a keytab file. It skips weak keys, including RC4 keys unless allowRC4 is set.
// Its errors contain no secrets.
func ReadKeytab(file []byte, allowRC4 bool) (Keys, error) {
	if len(file) > maxFile {
		return nil, fmt.Errorf("a keytab must not be larger than %d KiB", maxFile>>10)
	}
	s := cryptobyte.String(file)
	var format uint16
	if !s.ReadUint16(&format) || format != 0x0502 {
		return nil, errKeytab
	}
	var keys Keys
	var others, weak []string
	for !s.Empty() {
		var size uint32
		if !s.ReadUint32(&size) {
			return nil, errKeytab
		}
		if size == 0 { // The rest is padding.
			break
		}
		if left := int32(size); left < 0 { //nolint:gosec // a negative size marks the gap left by a deleted key
			// The smallest int32 is its own negation, so it has no valid length.
			if left == -left || !s.Skip(int(-left)) {
				return nil, errKeytab
			}
			continue
		}
		var entry []byte
		if !s.ReadBytes(&entry, int(size)) {
			return nil, errKeytab
		}
		k, ok := readEntry(entry)
		switch {
		case !ok:
			return nil, errKeytab
		case !isWeb(k.Service):
			others = append(others, k.Service)
		case !isAES(k.Type) && (k.Type != rc4 || !allowRC4):
			weak = append(weak, k.String())
		default:
			keys = append(keys, k)
		}
	}
	return keys, keys.check(others, weak)
}

func (all Keys) check(others, weak []string) error {
	some := func(names []string) string {
		slices.Sort(names)
		return fmt.Sprintf("%.512s", strings.Join(slices.Compact(names), "; "))
	}
	switch {
	case len(all) > maxKeys:
		return fmt.Errorf("the keytab has %d keys for web services, but the limit is %d", len(all), maxKeys)
	case len(all) > 0:
		for _, k := range all {
			if k.Realm != all[0].Realm {
				return fmt.Errorf("the keytab has keys for two domains, %.128q and %.128q: use a keytab for only one", all[0].Realm,
					k.Realm)
			}
		}
		return nil
	case len(weak) > 0:
		return fmt.Errorf("the keytab has only weak keys (%s): create it with AES, for example with ktpass /crypto AES256-SHA1", some(weak))
	case len(others) > 0:
		return fmt.Errorf("the keytab has no key for a web service such as HTTP/bi.example.com, only for %s", some(others))
	}
	return errors.New("the keytab is empty")
}

// readEntry reads one key: https://web.mit.edu/kerberos/krb5-latest/doc/formats/keytab_file_format.html
func readEntry(b cryptobyte.String) (k Key, ok bool) {
	var parts, kind uint16
	var realm, key cryptobyte.String
	if !b.ReadUint16(&parts) || !b.ReadUint16LengthPrefixed(&realm) {
		return k, false
	}
	names := make([]string, 0, 2)
	for range parts {
		var part cryptobyte.String
		if !b.ReadUint16LengthPrefixed(&part) {
			return k, false
		}
		names = append(names, string(part))
	}
	var short uint8
	// The skipped bytes are the name type and the timestamp.
	if !b.Skip(4+4) || !b.ReadUint8(&short) || !b.ReadUint16(&kind) || !b.ReadUint16LengthPrefixed(&key) {
		return k, false
	}
	k = Key{Service: strings.Join(names, "/"), Realm: string(realm), Version: uint32(short), Type: int32(kind), Secret: secret(key)}
	var long uint32
	if b.ReadUint32(&long) && long != 0 {
		k.Version = long
	}
	return k, true
}

// isWeb reports whether a service name has the form HTTP/host. It ignores case, as Windows does.
func isWeb(service string) bool {
	kind, host, ok := strings.Cut(service, "/")
	return ok && strings.EqualFold(kind, "http") && host != "" && !strings.Contains(host, "/")
}

// Have reports whether there is a key for a service.
func (all Keys) Have(service string) bool {
	return slices.ContainsFunc(all, func(k Key) bool { return strings.EqualFold(k.Service, service) })
}

// HaveVersion reports whether there is a key with the given version. Some keytabs store only its low eight bits.
func (all Keys) HaveVersion(version int) bool {
	return slices.ContainsFunc(all, func(k Key) bool { return int(k.Version) == version || int(k.Version) == version&0xff })
}

// OnlyAES reports whether no key is weak.
func (all Keys) OnlyAES() bool {
	return !slices.ContainsFunc(all, func(k Key) bool { return !isAES(k.Type) })
}

// After returns the new keys plus the former ones, which stay valid for a day because users still have tickets encrypted with them.
func (all Keys) After(former Keys, now time.Time) Keys {
	out := slices.Clone(all)
	for _, k := range former {
		// Skip a former key that is among the new ones, exceeds the limit, or belongs to another domain.
		if slices.ContainsFunc(all, func(n Key) bool { return n.Type == k.Type && slices.Equal(n.Secret, k.Secret) }) ||
			len(out) >= maxKeys || k.Realm != all[0].Realm {
			continue
		}
		if end := now.Add(formerLife).Unix(); k.Until == 0 || k.Until > end {
			k.Until = end
		}
		if k.Until > now.Unix() {
			out = append(out, k)
		}
	}
	return out
}

// Encode serializes the keys for DecodeKeys.
func (all Keys) Encode() ([]byte, error) { return json.Marshal(all) }

// DecodeKeys parses the output of Encode.
func DecodeKeys(b []byte) (Keys, error) {
	var all Keys
	if err := json.Unmarshal(b, &all); err != nil {
		return nil, errors.New("cannot decode the stored Kerberos keys") // err is omitted because it may contain key material.
	}
	return all, nil
}
