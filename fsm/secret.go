package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// DataKey is a key that encrypts secrets. It is stored wrapped (encrypted) separately for each node.
type DataKey struct {
	Meta
	ID    uint64
	Wraps []Wrap // sorted by node
}

// Wrap is a data key encrypted with one node's public key.
type Wrap struct {
	Node   peer.ID
	Sealed []byte
}

// Secret is a value sealed under a data key.
type Secret struct {
	Meta
	Name   string
	KeyID  uint64
	Sealed []byte
	At     Stamp // when the value was set; re-encrypting it with another data key does not change this
}

// DataKeys returns all data keys, oldest first.
func (v View) DataKeys() []*DataKey { return all[*DataKey](v.txn, tableDataKeys) }

// Secret returns a sealed secret, or nil.
func (v View) Secret(name string) *Secret { return get[*Secret](v.txn, tableSecrets, name) }

// Secrets returns the sealed secrets whose names start with prefix.
func (v View) Secrets(prefix string) []*Secret {
	var out []*Secret
	for s := range each[*Secret](v.txn, tableSecrets) {
		if strings.HasPrefix(s.Name, prefix) {
			out = append(out, s)
		}
	}
	return out
}

// PutSecret stores a value that was sealed under a data key.
type PutSecret struct {
	Name   string
	KeyID  uint64
	Sealed []byte
	If     Match
}

func (*PutSecret) kind() Kind                       { return KindPutSecret }
func (c *PutSecret) auditSummary() (string, string) { return c.Name, "" }

func (c *PutSecret) apply(t *tx) *Error {
	if c.Name == "" || len(c.Name) > MaxNameBytes || len(c.Sealed) == 0 {
		return refuse(CodeInvalid, "secret: name or value is malformed")
	}
	if get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil {
		return refuse(CodeNotFound, "there is no data key %d", c.KeyID)
	}
	old := get[*Secret](t.txn, tableSecrets, c.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	}
	if err := match(c.If, m, "secret "+c.Name); err != nil {
		return err
	}
	row := &Secret{Meta: t.changed(m), Name: c.Name, KeyID: c.KeyID, Sealed: c.Sealed, At: t.now}
	if cluster := t.cluster(); old != nil && cluster != nil && cluster.FeatureLevel >= levelAccess {
		row.At = old.At // The value is only being re-encrypted with another data key, so it keeps its time.
	}
	t.put(tableSecrets, row)
	return nil
}

// RemoveSecret deletes a sealed value that is no longer needed.
type RemoveSecret struct {
	Name string
	If   Match
}

func (*RemoveSecret) kind() Kind                       { return KindRemoveSecret }
func (c *RemoveSecret) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveSecret) apply(t *tx) *Error {
	old := get[*Secret](t.txn, tableSecrets, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no secret %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "secret "+clip(c.Name, 64)); err != nil {
		return err
	}
	t.del(tableSecrets, old)
	return nil
}

// PutDataKey adds a data key, or adds wrapped copies of an existing key for more nodes.
type PutDataKey struct {
	KeyID uint64
	Wraps []Wrap
}

func (*PutDataKey) kind() Kind                       { return KindPutDataKey }
func (c *PutDataKey) auditSummary() (string, string) { return fmt.Sprint(c.KeyID), "" }

func (c *PutDataKey) apply(t *tx) *Error {
	if c.KeyID == 0 || len(c.Wraps) == 0 {
		return refuse(CodeInvalid, "a data key needs an ID and at least one copy")
	}
	for _, w := range c.Wraps {
		if get[*Node](t.txn, tableNodes, string(w.Node)) == nil {
			return t.noNode(string(w.Node))
		}
	}
	for _, w := range c.Wraps {
		t.putWrap(c.KeyID, w)
	}
	return nil
}

func (t *tx) putWrap(keyID uint64, w Wrap) {
	old := get[*DataKey](t.txn, tableDataKeys, keyID)
	row := DataKey{Meta: t.fresh(), ID: keyID}
	if old != nil {
		row = *old
		row.Modified = t.rev
	}
	row.Wraps = slices.DeleteFunc(slices.Clone(row.Wraps), func(x Wrap) bool { return x.Node == w.Node })
	row.Wraps = append(row.Wraps, w)
	slices.SortFunc(row.Wraps, func(a, b Wrap) int { return strings.Compare(string(a.Node), string(b.Node)) })
	t.put(tableDataKeys, &row)
}

// RemoveDataKey deletes a data key that no secret uses anymore.
type RemoveDataKey struct{ KeyID uint64 }

func (*RemoveDataKey) kind() Kind                       { return KindRemoveDataKey }
func (c *RemoveDataKey) auditSummary() (string, string) { return fmt.Sprint(c.KeyID), "" }

func (c *RemoveDataKey) apply(t *tx) *Error {
	old := get[*DataKey](t.txn, tableDataKeys, c.KeyID)
	if old == nil {
		return refuse(CodeNotFound, "there is no data key %d", c.KeyID)
	}
	if count(t.txn, tableDataKeys) == 1 {
		return refuse(CodeState, "data key %d is the only one", c.KeyID)
	}
	for s := range each[*Secret](t.txn, tableSecrets) {
		if s.KeyID == c.KeyID {
			return refuse(CodeState, "secret %s is sealed under data key %d", s.Name, c.KeyID)
		}
	}
	t.del(tableDataKeys, old)
	return nil
}

// SealedValue is the placeholder stored in the settings table for a value that is kept in the secrets table.
const SealedValue = "(sealed)"

// SettingSecret returns the name of the secret that holds the value of a secret setting.
func SettingSecret(key string) string { return "setting/" + key }

// SealSetting sets a secret setting. The node that received the request has sealed the value under the name SettingSecret(Key), so
// the Raft log never contains the plaintext.
type SealSetting struct {
	Key    string
	KeyID  uint64
	Sealed []byte
	If     Match
}

func (*SealSetting) kind() Kind                       { return KindSealSetting }
func (c *SealSetting) auditSummary() (string, string) { return c.Key, SealedValue }
func (c *SealSetting) level() uint32                  { return levelOf(c.Key, "") }

func (c *SealSetting) apply(t *tx) *Error {
	spec, ok := t.settings().find(c.Key)
	if !ok {
		return t.settings().unknown(c.Key)
	}
	if spec.Type != TypeSecret || len(c.Sealed) == 0 || len(c.Sealed) > MaxSecretBytes+64 {
		return refuse(CodeInvalid, "setting %s is not a secret, or the value is too long", c.Key)
	}
	if get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil {
		return refuse(CodeConflict, "data key %d has just been replaced: try again", c.KeyID)
	}
	old := get[*Setting](t.txn, tableSettings, c.Key)
	if err := match(c.If, metaOf(old), "setting "+c.Key); err != nil {
		return err
	}
	t.putSetting(old, c.Key, SealedValue)
	t.putSecret(SettingSecret(c.Key), c.KeyID, c.Sealed)
	return nil
}

func (t *tx) putSecret(name string, keyID uint64, sealed []byte) {
	var m Meta
	if old := get[*Secret](t.txn, tableSecrets, name); old != nil {
		m = old.Meta
	}
	t.put(tableSecrets, &Secret{Meta: t.changed(m), Name: name, KeyID: keyID, Sealed: sealed, At: t.now})
}

// dropSettingSecret deletes the sealed value of a setting that was unset.
func (t *tx) dropSettingSecret(key string) {
	t.dropSecret(SettingSecret(key))
}

// TaskSecret returns the name under which a task secret is stored.
func TaskSecret(name string) string { return taskSecrets + name }

const taskSecrets = "task/"

// MaxTaskSecrets is the maximum number of task secrets.
const MaxTaskSecrets = 1_000

// SealTaskSecret sets a task secret. The node that received the request has sealed the value under the name TaskSecret(Name).
type SealTaskSecret struct {
	Name   string
	KeyID  uint64
	Sealed []byte
	If     Match
}

func (*SealTaskSecret) kind() Kind                       { return KindSealTaskSecret }
func (c *SealTaskSecret) auditSummary() (string, string) { return c.Name, SealedValue }

func (c *SealTaskSecret) apply(t *tx) *Error {
	if err := checkName("name of a secret", c.Name); err != nil {
		return err
	}
	if len(c.Sealed) == 0 || len(c.Sealed) > MaxSecretBytes+64 {
		return refuse(CodeInvalid, "secret %s: the value must have 1 to %d bytes", c.Name, MaxSecretBytes)
	}
	if get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil {
		return refuse(CodeConflict, "data key %d has just been replaced: try again", c.KeyID)
	}
	old := get[*Secret](t.txn, tableSecrets, TaskSecret(c.Name))
	var m Meta
	if old != nil {
		m = old.Meta
	} else if len(collect(scan[*Secret](t.txn, tableSecrets, indexID+"_prefix", []byte(taskSecrets)))) >= MaxTaskSecrets {
		return refuse(CodeLimit, "there are %d secrets of tasks, which is the limit: remove some", MaxTaskSecrets)
	}
	if err := match(c.If, m, "secret "+c.Name); err != nil {
		return err
	}
	t.putSecret(TaskSecret(c.Name), c.KeyID, c.Sealed)
	return nil
}

// ForgetTaskSecret deletes a task secret, unless a task refers to it.
type ForgetTaskSecret struct {
	Name string
	If   Match
}

func (*ForgetTaskSecret) kind() Kind                       { return KindForgetTaskSecret }
func (c *ForgetTaskSecret) auditSummary() (string, string) { return c.Name, "" }

func (c *ForgetTaskSecret) apply(t *tx) *Error {
	old := get[*Secret](t.txn, tableSecrets, TaskSecret(c.Name))
	if old == nil {
		return refuse(CodeNotFound, "there is no secret %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "secret "+c.Name); err != nil {
		return err
	}
	for task := range each[*Task](t.txn, tableTasks) {
		if slices.Contains(task.Call.Secrets(), c.Name) {
			return refuse(CodeState, "task %s sends secret %s: change or remove the task first", task.Name, c.Name)
		}
	}
	t.del(tableSecrets, old)
	return nil
}
