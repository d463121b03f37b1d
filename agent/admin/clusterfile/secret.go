package clusterfile

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/fsm"
)

const (
	referencePrefix = "${secret:"
	userSecrets     = "user/"
	hashPrefix      = "$argon2id$"
)

func reference(name string) string { return referencePrefix + name + "}" }

// referenceIn returns the reference to a sealed secret, or "" if the state does not have it.
func referenceIn(v fsm.View, name string) string {
	if v.Secret(name) == nil {
		return ""
	}
	return reference(name)
}

// Secrets returns the values for the references in an export of v. open decrypts a secret.
func Secrets(v fsm.View, file []byte, open func(*fsm.Secret) ([]byte, error)) (map[string]string, error) {
	out := map[string]string{}
	prefixes := []string{fsm.SettingSecret(""), fsm.TaskSecret(""), fsm.ProviderSecret(""), fsm.ProviderKeytab(""), fsm.ReceiverSecret("")}
	for _, prefix := range prefixes {
		for _, row := range v.Secrets(prefix) {
			if !bytes.Contains(file, []byte(reference(row.Name))) {
				continue
			}
			plain, err := open(row)
			if err != nil {
				return nil, err
			}
			out[row.Name] = string(plain)
		}
	}
	if bytes.Contains(file, []byte(referencePrefix+userSecrets)) {
		for _, u := range v.Users() {
			out[userSecrets+u.Name] = u.Hash
		}
	}
	return out, nil
}

// resolve returns the value that the request gives for a reference, or "" to keep what is stored. Its errors never repeat ref,
// which may be a secret that was pasted by mistake.
func (p *planner) resolve(ref string, stored bool) (string, error) {
	if ref == "" {
		return "", nil
	}
	name, opened := strings.CutPrefix(ref, referencePrefix)
	name, closed := strings.CutSuffix(name, "}")
	if !opened || !closed {
		return "", rest.Invalid("a secret must not be written in this file", "write ${secret:NAME}, and give its value with --secrets FILE")
	}
	p.used[name] = true
	value, given := p.in.Secrets[name]
	switch {
	case stored && (!given || p.in.KeepSecrets):
		return "", nil
	case value == "":
		return "", rest.Invalid(fmt.Sprintf("there is no value for %.200q", ref),
			fmt.Sprintf(`put "%.200s: VALUE" in a file, and run usher cluster apply with --secrets FILE`, name))
	}
	return value, nil
}

func (p *planner) noteReplaced(field string) {
	p.replaced[p.current] = append(p.replaced[p.current], field)
}

// secret returns the new value of the sealed secret with the given name, or "" if it stays as it is.
func (p *planner) secret(field, ref, name string) (string, error) {
	stored := p.before.Secret(name) != nil
	value, err := p.resolve(ref, stored)
	if value == "" || !stored {
		return value, err
	}
	if old, err := p.Access.Open(name); err != nil || string(old) == value {
		return "", err
	}
	p.noteReplaced(field)
	return value, nil
}

// providerSecret is like secret, but does not keep the stored secret if the provider's kind changes. With KeepSecrets, as in a
// restore, it also drops the stored secret if the issuer or account changes, because the secret would be disclosed to the new one
// and would not work there.
func (p *planner) providerSecret(name string, in providerEntry) (string, error) {
	old := p.before.Provider(name)
	if old == nil || in.Secret == "" {
		return p.resolve(in.Secret, false)
	}
	sameAccount := old.Issuer == in.Issuer && old.ClientID == in.ClientID && old.Directory.BindName == in.BindName
	if old.Kind == in.Kind && (sameAccount || !p.in.KeepSecrets) {
		return p.secret("secret", in.Secret, fsm.ProviderSecret(name))
	}
	p.noteReplaced("secret")
	return p.resolve(in.Secret, false)
}

// seal checks and seals the new value of an entry that is only a reference. sealed is nil if the secret stays as it is.
func (p *planner) seal(ref, name string, check func(string) error) (keyID uint64, sealed []byte, err error) {
	if ref == "" {
		return 0, nil, rest.Invalid("a secret cannot be empty", "write ${secret:NAME}, or remove the line")
	}
	value, err := p.secret("", ref, name)
	if value == "" {
		return 0, nil, err
	}
	if err := check(value); err != nil {
		return 0, nil, err
	}
	return p.Access.Seal(name, []byte(value))
}

// passwordHash returns a user's new hash, or "" if the password stays. The value of ref is a password or its hash.
func (p *planner) passwordHash(ref string, old *fsm.User) (string, error) {
	value, err := p.resolve(ref, old != nil)
	switch {
	case value == "" || old != nil && value == old.Hash:
		return "", err
	case access.CheckPassword(value) != nil:
		return "", access.CheckPassword(value)
	case old != nil:
		if same, err := p.passwords.Check(p.call.Ctx, old.Hash, value); same || err != nil {
			return "", err
		}
		p.noteReplaced("password")
	}
	if strings.HasPrefix(value, hashPrefix) {
		return value, password.CheckHash(value)
	}

	p.verdict.Add(safeguard.ShortPassword(p.call.Locale(), p.current.name, value)...)
	return p.passwords.Hash(p.call.Ctx, value)
}

// keytab returns a provider's new Kerberos keys in their stored form, or nil if they stay. The value of ref is a keytab in Base64,
// or the stored form if it comes from a snapshot.
func (p *planner) keytab(ref, name string) ([]byte, error) {
	stored := p.before.Secret(name) != nil
	value, err := p.resolve(ref, stored)
	if value == "" {
		return nil, err
	}
	keys, _ := kerberos.DecodeKeys([]byte(value))
	if len(keys) == 0 {
		file, err := base64.StdEncoding.DecodeString(value)
		if err != nil {
			return nil, errors.New("the value of a keytab must be in Base64")
		}
		if keys, err = kerberos.ReadKeytab(file, false); err != nil {
			return nil, err
		}
	}
	if !stored {
		return keys.Encode()
	}
	old, err := p.Access.Open(name)
	if err != nil {
		return nil, err
	}
	former, err := kerberos.DecodeKeys(old)
	if err != nil || reflect.DeepEqual(keys, slices.DeleteFunc(slices.Clone(former), func(k kerberos.Key) bool { return k.Until != 0 })) {
		return nil, err
	}
	p.noteReplaced("keytab")
	return keys.After(former, p.call.Now()).Encode()
}

// warnOfUnusedSecrets adds a warning for each secret in the request that the file does not refer to. Otherwise a mistyped name would
// leave the old secret in place unnoticed.
func (p *planner) warnOfUnusedSecrets() {
	for _, name := range slices.Sorted(maps.Keys(p.in.Secrets)) {
		if !p.used[name] && !p.in.KeepSecrets {
			p.warn("the secret %.200q is ignored, because the file does not refer to it", name)
		}
	}
}
