package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// Token is an API token. The secret itself is never stored.
type Token struct {
	Meta
	ID      string
	Name    string
	Hash    []byte
	Role    Role
	Expires Stamp // zero: never
	Revoked Stamp
	By      string
	Born    Stamp

	// The fields below were added at feature level 3.
	Documents []string // limits the token to documents that match these patterns (* and ?); empty for all
	Tags      []string // limits the token to nodes with these tags; empty for all
	SignedOut Stamp    // browser sign-ins made with the token before this time are invalid
	Tasks     []string // limits the token to tasks that match these patterns; empty for all (feature level 5)

	// From feature level 16:
	SuspendedWith uint64 // User.Created of the disabled user who holds the token, which is invalid meanwhile; otherwise 0
}

// CodecEncodeSelf implements codec.Selfer.
func (t *Token) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, t, "Tasks") }

// CodecDecodeSelf implements codec.Selfer.
func (t *Token) CodecDecodeSelf(d *codec.Decoder) {
	type plain Token
	d.MustDecode((*plain)(t))
}

// Scoped reports whether the token is limited to certain documents, nodes or tasks.
func (t *Token) Scoped() bool { return len(t.Documents)+len(t.Tags)+len(t.Tasks) > 0 }

// IsOnlyFor reports whether the token's scope has nothing but the files, the data and the document of one app.
func (t *Token) IsOnlyFor(app string) bool {
	isOther := func(pattern string) bool {
		isFile := strings.HasPrefix(pattern, appsLibrary+"/"+app+"/") || strings.HasPrefix(pattern, appDataLibrary+"/"+app+"/")
		return !isFile && pattern != AppsEngine+":"+app
	}
	return len(t.Documents) > 0 && len(t.Tags)+len(t.Tasks) == 0 && !slices.ContainsFunc(t.Documents, isOther)
}

// TokenUse records when an API token was last used, accurate to a few minutes.
type TokenUse struct {
	Meta
	ID   string // the token's ID
	At   Stamp
	From string // the caller's address
	Via  peer.ID
}

// Token returns an API token, or nil.
func (v View) Token(id string) *Token { return get[*Token](v.txn, tableTokens, id) }

// Tokens returns all API tokens.
func (v View) Tokens() []*Token { return all[*Token](v.txn, tableTokens) }

// TokenUse returns the last use of a token, or nil if none is recorded.
func (v View) TokenUse(id string) *TokenUse { return get[*TokenUse](v.txn, tableUses, id) }

// CreateToken creates an API token. Only its hash is stored. Clusters below feature level 3 use it instead of IssueToken.
type CreateToken struct {
	ID      string
	Name    string
	Hash    []byte
	Role    Role
	Expires Stamp // zero: never
}

func (*CreateToken) kind() Kind { return KindCreateToken }
func (c *CreateToken) auditSummary() (string, string) {
	return c.ID, fmt.Sprintf("name %s, role %s", c.Name, c.Role)
}

func (c *CreateToken) apply(t *tx) *Error {
	if err := checkToken(c.ID, c.Hash); err != nil {
		return err
	}
	if err := checkName("token name", c.Name); err != nil {
		return err
	}
	// This command allows only the three roles that older nodes know.
	if c.Role != RoleViewer && c.Role != RoleOperator && c.Role != RoleAdmin {
		return refuse(CodeInvalid, "role %q: use viewer, operator or admin", clip(string(c.Role), 32))
	}
	if c.Expires != 0 && c.Expires <= t.now {
		return refuse(CodeInvalid, "the token's expiry must be in the future")
	}
	if get[*Token](t.txn, tableTokens, c.ID) != nil {
		return refuse(CodeExists, "token %s exists", c.ID)
	}
	if count(t.txn, tableTokens) >= MaxTokens {
		return refuse(CodeLimit, "there are %d tokens, which is the limit: revoke some", MaxTokens)
	}
	t.put(tableTokens, &Token{
		Meta: t.fresh(), ID: c.ID, Name: c.Name, Hash: c.Hash, Role: c.Role,
		Expires: c.Expires, By: t.actor.String(), Born: t.now,
	})
	return nil
}

// RevokeToken revokes an API token immediately.
type RevokeToken struct{ ID string }

func (*RevokeToken) kind() Kind                       { return KindRevokeToken }
func (c *RevokeToken) auditSummary() (string, string) { return c.ID, "" }

func (c *RevokeToken) apply(t *tx) *Error {
	old := get[*Token](t.txn, tableTokens, c.ID)
	if old == nil {
		return refuse(CodeNotFound, "there is no token %s", clip(c.ID, 32))
	}
	if old.Revoked != 0 {
		return nil
	}
	row := *old
	row.Modified, row.Revoked = t.rev, t.now
	t.put(tableTokens, &row)
	return nil
}

func checkToken(id string, hash []byte) *Error {
	if len(id) < 4 || len(id) > 32 || len(hash) != 32 {
		return refuse(CodeInvalid, "the token's ID or hash is malformed")
	}
	return nil
}

// IssueToken creates or replaces an API token. Only its hash is stored.
type IssueToken struct {
	ID        string
	Name      string
	Hash      []byte
	Role      Role
	Expires   Stamp // zero: never
	Documents []string
	Tags      []string

	// Replaces is the ID of a token to replace. The new token inherits its name, role and scope, so those fields must be empty. The
	// old token expires after Overlap, unless it was due to expire earlier.
	Replaces string
	Overlap  time.Duration

	Tasks []string // needs feature level 5
}

func (c *IssueToken) level() uint32 {
	if c.Role == RoleAuthor {
		return levelLibraries
	}
	if len(c.Tasks) > 0 {
		return levelRuns
	}
	return 0
}

func (*IssueToken) kind() Kind { return KindIssueToken }

func (c *IssueToken) auditSummary() (string, string) {
	if c.Replaces != "" {
		return c.ID, fmt.Sprintf("replaces %s within %s", c.Replaces, shortDuration(c.Overlap))
	}
	d := fmt.Sprintf("name %s, role %s", c.Name, c.Role)
	if len(c.Documents) > 0 {
		d += ", documents " + strings.Join(c.Documents, ",")
	}
	if len(c.Tags) > 0 {
		d += ", tags " + strings.Join(c.Tags, ",")
	}
	if len(c.Tasks) > 0 {
		d += ", tasks " + strings.Join(c.Tasks, ",")
	}
	return c.ID, clip(d, 256)
}

func (c *IssueToken) apply(t *tx) *Error {
	if err := checkToken(c.ID, c.Hash); err != nil {
		return err
	}
	if c.Expires != 0 && c.Expires <= t.now {
		return refuse(CodeInvalid, "the token's expiry must be in the future")
	}
	if get[*Token](t.txn, tableTokens, c.ID) != nil {
		return refuse(CodeExists, "token %s exists", c.ID)
	}
	row := &Token{
		Meta: t.fresh(), ID: c.ID, Name: c.Name, Hash: c.Hash, Role: c.Role, Expires: c.Expires, By: t.actor.String(), Born: t.now,
		Documents: sortedUnique(c.Documents), Tags: sortedUnique(c.Tags), Tasks: sortedUnique(c.Tasks),
	}
	old, err := c.replaced(t)
	if err != nil {
		return err
	}
	if old != nil {
		row.Name, row.Role, row.Documents, row.Tags, row.Tasks = old.Name, old.Role, old.Documents, old.Tags, old.Tasks
	}
	if err := t.checkTokenScope(row); err != nil {
		return err
	}
	if err := t.makeRoomForToken(); err != nil {
		return err
	}
	t.put(tableTokens, row)
	if old != nil {
		ended := *old
		ended.Modified = t.rev
		if until := t.now.Add(c.Overlap); c.Overlap <= 0 {
			ended.Revoked = t.now
		} else if old.Expires == 0 || until < old.Expires {
			ended.Expires = until
		}
		t.put(tableTokens, &ended)
	}
	return nil
}

// replaced returns the token that the command replaces, or nil.
func (c *IssueToken) replaced(t *tx) (*Token, *Error) {
	if c.Replaces == "" {
		return nil, nil
	}
	old := get[*Token](t.txn, tableTokens, c.Replaces)
	switch {
	case old == nil:
		return nil, refuse(CodeNotFound, "there is no token %s", clip(c.Replaces, 32))
	case !old.usable(t.now):
		return nil, refuse(CodeState, "token %s has expired or was revoked; create a new one", old.ID)
	case c.Name != "" || c.Role != "" || len(c.Documents)+len(c.Tags)+len(c.Tasks) > 0:
		return nil, refuse(CodeInvalid, "a token that replaces another inherits its name, role and scope, so leave them out")
	}
	return old, nil
}

func (t *Token) usable(now Stamp) bool { return t.Revoked == 0 && (t.Expires == 0 || now < t.Expires) }

func (t *tx) checkTokenScope(k *Token) *Error {
	if err := checkName("token name", k.Name); err != nil {
		return err
	}
	if err := t.checkRole(k.Role); err != nil {
		return err
	}
	if len(k.Documents) > MaxScope || len(k.Tags) > MaxScope || len(k.Tasks) > MaxScope {
		return refuse(CodeInvalid, "a token can be limited to at most %d patterns of documents, %d of tasks and %d tags", MaxScope, MaxScope, MaxScope)
	}
	if k.Scoped() && k.Role == RoleAdmin {
		return refuse(CodeInvalid, "an admin cannot be limited to documents, tasks or tags: use another role")
	}
	for _, p := range slices.Concat(k.Documents, k.Tasks) {
		if p == "" || len(p) > 2*MaxNameBytes || strings.ContainsFunc(p, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return refuse(CodeInvalid, "%q is not a valid pattern of documents or tasks: use 1 to %d printable bytes with * and ?",
				clip(p, 64), 2*MaxNameBytes)
		}
	}
	for _, tag := range k.Tags {
		if !peer.ValidName(tag) {
			return refuse(CodeInvalid, "%q cannot be a tag: use a-z, 0-9, '-' and '.'", clip(tag, 64))
		}
	}
	return nil
}

// makeRoomForToken makes room in a full table by deleting the token that expired or was revoked first.
func (t *tx) makeRoomForToken() *Error {
	if count(t.txn, tableTokens) < MaxTokens {
		return nil
	}
	var first *Token
	var when Stamp
	for row := range each[*Token](t.txn, tableTokens) {
		ended := row.Expires
		if row.Revoked != 0 {
			ended = row.Revoked
		}
		if !row.usable(t.now) && (first == nil || ended < when) {
			first, when = row, ended
		}
	}
	if first == nil {
		return refuse(CodeLimit, "there are %d tokens, which is the limit: revoke some", MaxTokens)
	}
	t.del(tableTokens, first)
	if use := get[*TokenUse](t.txn, tableUses, first.ID); use != nil {
		t.del(tableUses, use)
	}
	return nil
}

// NoteUses records when API tokens were last used at a node.
type NoteUses struct {
	Node peer.ID
	Uses []Use
}

// Use is the last use of a token at one node.
type Use struct {
	ID   string
	At   Stamp
	From string
}

func (*NoteUses) kind() Kind { return KindNoteUses }

func (c *NoteUses) auditSummary() (string, string) { return string(c.Node), "" }

// Sender implements NodeCommand.
func (c *NoteUses) Sender() string { return string(c.Node) }

func (c *NoteUses) apply(t *tx) *Error {
	if len(c.Uses) > MaxEntryItems {
		return refuse(CodeInvalid, "%d uses at once: at most %d", len(c.Uses), MaxEntryItems)
	}
	for _, u := range c.Uses {
		if get[*Token](t.txn, tableTokens, u.ID) == nil {
			continue
		}
		var m Meta
		if old := get[*TokenUse](t.txn, tableUses, u.ID); old != nil {
			if old.At >= u.At {
				continue
			}
			m = old.Meta
		}
		t.put(tableUses, &TokenUse{Meta: t.changed(m), ID: u.ID, At: min(u.At, t.now), From: clip(u.From, MaxNameBytes), Via: c.Node})
	}
	return nil
}

// SignOut signs out, on all nodes, every browser that signed in with an API token. The token stays valid.
type SignOut struct{ ID string }

func (*SignOut) kind() Kind { return KindSignOut }

func (c *SignOut) auditSummary() (string, string) { return c.ID, "" }

func (c *SignOut) apply(t *tx) *Error {
	old := get[*Token](t.txn, tableTokens, c.ID)
	if old == nil {
		return refuse(CodeNotFound, "there is no token %s", clip(c.ID, 32))
	}
	row := *old
	row.Modified, row.SignedOut = t.rev, t.now
	t.put(tableTokens, &row)
	return nil
}

// Role determines the permissions of an API token, or of a user listed in sign_in.roles.
type Role string

// The roles. Every role may read everything except secrets, and an admin may do everything.
const (
	RoleViewer    Role = "viewer"
	RoleRunner    Role = "runner"    // request task runs
	RoleOperator  Role = "operator"  // like runner, and drain nodes, end sessions and move the central role
	RoleScheduler Role = "scheduler" // like runner, and create and change tasks
	RoleLicense   Role = "license"   // apply licenses, assign and release seats
	RoleAuthor    Role = "author"    // read and publish files of libraries
	RoleAdmin     Role = "admin"
)

// Roles returns all roles, least privileged first.
func Roles() []Role { return rolesAt(FeatureLevel) }

// rolesAt returns the roles that exist at a feature level.
func rolesAt(level uint32) []Role {
	out := []Role{RoleViewer, RoleRunner, RoleOperator, RoleScheduler, RoleLicense}
	if level >= levelLibraries {
		out = append(out, RoleAuthor)
	}
	return append(out, RoleAdmin)
}

// Valid reports whether there is such a role.
func (r Role) Valid() bool { return r.Includes(RoleViewer) }

// Includes reports whether r has all permissions of the role needs.
func (r Role) Includes(needs Role) bool {
	switch r {
	case RoleAdmin:
		return needs != ""
	case RoleOperator, RoleScheduler:
		return needs == r || needs == RoleRunner || needs == RoleViewer
	case RoleRunner, RoleLicense, RoleAuthor, RoleViewer:
		return needs == r || needs == RoleViewer
	}
	return false
}

func (t *tx) checkRole(r Role) *Error {
	level := uint32(0)
	if c := t.cluster(); c != nil {
		level = c.FeatureLevel
	}
	roles := rolesAt(level)
	if slices.Contains(roles, r) {
		return nil
	}
	names := make([]string, 0, len(roles))
	for _, known := range roles {
		names = append(names, string(known))
	}
	return refuse(CodeInvalid, "role %q: use one of %s", clip(string(r), 32), strings.Join(names, ", "))
}
