package fsm

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/fsm/unicode15"
)

// Type is the type of a setting's value.
type Type string

// A setting's type determines which values it accepts and how they are stored.
const (
	TypeBool     Type = "bool"
	TypeInt      Type = "int"
	TypeSize     Type = "size"     // bytes; accepts 64KiB, 10MiB, 1GiB
	TypeDuration Type = "duration" // such as 1h30m or 7d
	TypeEnum     Type = "enum"
	TypeText     Type = "text"
	TypeList     Type = "list"     // comma-separated
	TypeNetworks Type = "networks" // comma-separated CIDRs
	TypeSecret   Type = "secret"   // stored encrypted and never displayed
	TypePicture  Type = "picture"  // a base64 data: URL, or empty
)

// MaxSecretBytes is the maximum size of a secret setting's value.
const MaxSecretBytes = 4 << 10

// Spec describes one setting. For int, size and duration (in nanoseconds), Min and Max limit the value. For text, list and picture,
// Max limits the size in bytes.
type Spec struct {
	Key     string
	Type    Type
	Default string // in canonical form
	Min     int64
	Max     int64
	Values  []string // the allowed values of an enum
	Help    string   // one line
}

// Schema lists every setting that this binary knows, sorted by key.
func Schema() []Spec { return slices.Clone(settingsAt(FeatureLevel)) }

// SchemaOf returns the description of one setting, as this binary knows it.
func SchemaOf(key string) (Spec, bool) { return settingsAt(FeatureLevel).find(key) }

const (
	kib    = int64(1) << 10
	gib    = int64(1) << 30
	tib    = int64(1) << 40
	ms     = int64(time.Millisecond)
	sec    = int64(time.Second)
	minute = 60 * sec
	hr     = 60 * minute
)

// Canonical validates a value and returns its stored form. The error is an *Error that states the allowed range. It uses this
// binary's feature level; a cluster that is being upgraded may accept less (see LevelOf).
func Canonical(key, value string) (string, error) {
	s, err := settingsAt(FeatureLevel).canonical(FeatureLevel, key, value)
	if err != nil {
		return "", err
	}
	return s, nil
}

// Range describes the values that the setting accepts.
func (s Spec) Range() string {
	switch s.Type {
	case TypeBool:
		return "true or false"
	case TypeEnum:
		return "one of " + strings.Join(s.Values, ", ")
	case TypeDuration:
		return fmt.Sprintf("a duration from %s to %s, such as %s",
			shortDuration(time.Duration(s.Min)), shortDuration(time.Duration(s.Max)), s.Default)
	case TypeInt:
		return fmt.Sprintf("a number from %d to %d", s.Min, s.Max)
	case TypeSize:
		return fmt.Sprintf("a size from %d to %d bytes, such as 64KiB or 10MiB", s.Min, s.Max)
	case TypeNetworks:
		return "a comma-separated list of networks such as 10.0.0.0/8"
	case TypeSecret:
		return fmt.Sprintf("a secret of at most %d bytes", MaxSecretBytes)
	case TypeList:
		return fmt.Sprintf("a comma-separated list of at most %d bytes", s.Max)
	case TypePicture:
		return fmt.Sprintf("a PNG, JPEG or SVG picture of at most %d KiB, from a file", s.Max/kib)
	}
	return fmt.Sprintf("text of at most %d bytes", s.Max)
}

var errRange = fmt.Errorf("out of range")

func (s Spec) canonical(v string) (string, error) {
	switch s.Type {
	case TypeBool:
		b, err := strconv.ParseBool(unicode15.ToLower(v))
		return strconv.FormatBool(b), err
	case TypeEnum:
		v = unicode15.ToLower(v)
		if !slices.Contains(s.Values, v) {
			return "", errRange
		}
		return v, nil
	case TypeDuration:
		d, err := time.ParseDuration(v)
		if err != nil || int64(d) < s.Min || int64(d) > s.Max {
			return "", errRange
		}
		return shortDuration(d), nil
	case TypeInt, TypeSize:
		n, err := parseSize(v, s.Type == TypeSize)
		if err != nil || n < s.Min || n > s.Max {
			return "", errRange
		}
		return strconv.FormatInt(n, 10), nil
	case TypeNetworks:
		return canonicalNetworks(v, s.Max)
	case TypePicture:
		return canonicalPicture(v, s.Max)
	}
	return s.canonicalText(v)
}

func (s Spec) canonicalText(v string) (string, error) {
	if int64(len(v)) > s.Max || strings.ContainsFunc(v, func(r rune) bool { return r < 0x20 || r == 0x7f }) {
		return "", errRange
	}
	if s.Type == TypeList {
		return strings.Join(splitList(v), ","), nil
	}
	return v, nil
}

func canonicalNetworks(v string, limit int64) (string, error) {
	var out []string
	for _, part := range splitList(v) {
		p, err := netip.ParsePrefix(part)
		if err != nil {
			a, err := netip.ParseAddr(part)
			if err != nil {
				return "", err
			}
			p = netip.PrefixFrom(a, a.BitLen())
		}
		out = append(out, p.Masked().String())
	}
	s := strings.Join(out, ",")
	if int64(len(s)) > limit {
		return "", errRange
	}
	return s, nil
}

// canonicalPicture checks only the syntax of the data: URL. Agents validate the image itself before they propose the command.
func canonicalPicture(v string, limit int64) (string, error) {
	if v == "" {
		return "", nil
	}
	kind, text, ok := strings.Cut(v, ";base64,")
	if !ok || !slices.Contains([]string{"data:image/png", "data:image/jpeg", "data:image/svg+xml"}, kind) {
		return "", errRange
	}
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(b) == 0 || int64(len(b)) > limit {
		return "", errRange
	}
	return kind + ";base64," + base64.StdEncoding.EncodeToString(b), nil
}

func splitList(v string) []string {
	var out []string
	for part := range strings.SplitSeq(v, ",") {
		part = unicode15.TrimSpace(part)
		if part != "" {
			out = append(out, part)
		}
	}
	return out
}

func parseSize(v string, units bool) (int64, error) {
	shift := 0
	if units {
		for suffix, s := range map[string]int{"KiB": 10, "MiB": 20, "GiB": 30, "TiB": 40} {
			if rest, ok := strings.CutSuffix(v, suffix); ok {
				v = unicode15.TrimSpace(rest)
				shift = s
				break // Otherwise the order of the map would decide whether a second unit is cut too.
			}
		}
	}
	n, err := strconv.ParseInt(v, 10, 64)
	if err != nil {
		return 0, err
	}
	if n > (1<<62)>>shift || n < 0 {
		return 0, errRange
	}
	return n << shift, nil
}

// shortDuration prints 30m0s as 30m, and 1h0m0s as 1h.
func shortDuration(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = s[:len(s)-2]
	}
	if strings.HasSuffix(s, "h0m") {
		s = s[:len(s)-2]
	}
	return s
}

// All nodes must agree on the definitions of settings. During a rolling upgrade, only some nodes know a new setting, range or
// default. Each feature level therefore has its own list, and commands use the list of the cluster's level.

// settingList holds the settings of one feature level, sorted by key.
type settingList []Spec

// settingLists holds the list of each feature level, indexed by level.
var settingLists = func() []settingList {
	lists := []settingList{specs}
	for level := uint32(1); level <= FeatureLevel; level++ {
		lists = append(lists, lists[level-1].with(laterSpecs[level]))
	}
	return lists
}()

// settingsAt returns the settings of a feature level. For an unknown level it returns the newest list, but a cluster never reaches
// a level that one of its nodes does not support.
func settingsAt(level uint32) settingList { return settingLists[min(level, FeatureLevel)] }

func (l settingList) with(changes []Spec) settingList {
	if len(changes) == 0 {
		return l
	}
	out := slices.Clone(l)
	for _, s := range changes {
		i, ok := out.index(s.Key)
		if ok {
			out[i] = s
		} else {
			out = slices.Insert(out, i, s)
		}
	}
	return out
}

func (l settingList) index(key string) (int, bool) {
	return slices.BinarySearchFunc(l, key, func(s Spec, k string) int { return strings.Compare(s.Key, k) })
}

func (l settingList) find(key string) (Spec, bool) {
	if i, ok := l.index(key); ok {
		return l[i], true
	}
	return Spec{}, false
}

// canonicalAt is like canonical, but also accepts days from levelDays on.
func (s Spec) canonicalAt(level uint32, v string) (string, error) {
	v = unicode15.TrimSpace(v)
	if d, err := peer.ParseDuration(v); err == nil && s.Type == TypeDuration && level >= levelDays {
		v = d.String()
	}
	return s.canonical(v)
}

// canonical validates a value at a feature level and returns its stored form.
func (l settingList) canonical(level uint32, key, value string) (string, *Error) {
	spec, ok := l.find(key)
	if !ok {
		return "", l.unknown(key)
	}
	if len(value) > MaxCommandBytes/4 && spec.Type != TypePicture {
		return "", refuse(CodeInvalid, "setting %s: the value is far too long", key)
	}
	if spec.Type == TypeSecret {
		return "", refuse(CodeInvalid, "setting %s is a secret; set it separately, with usher setting set %s --file FILE", key, key)
	}
	out, err := spec.canonicalAt(level, value)
	if err != nil {
		return "", refuse(CodeInvalid, "setting %s: %q is not %s", key, clip(value, 64), spec.Range())
	}
	return out, nil
}

// levelOf returns the feature level required to set a value: the lowest level from which all later levels treat the value
// identically. If value is empty, only the key is considered.
func levelOf(key, value string) uint32 {
	level := uint32(FeatureLevel)
	for ; level > 1; level-- {
		now, known := settingsAt(level).find(key)
		before, knew := settingsAt(level - 1).find(key)
		if known != knew || now.Type != before.Type {
			return level
		}
		if value == "" || !known || known && now.Type == TypeSecret {
			continue
		}
		is, err := now.canonicalAt(level, value)
		was, errBefore := before.canonicalAt(level-1, value)
		if is != was || (err == nil) != (errBefore == nil) {
			return level
		}
	}
	return level
}

func (l settingList) unknown(key string) *Error {
	if near := l.nearest(key); near != "" {
		return refuse(CodeNotFound, "there is no setting %q: did you mean %s?", clip(key, 64), near)
	}
	return refuse(CodeNotFound, "there is no setting %q", clip(key, 64))
}

// nearest returns the known key that is most similar to a mistyped one, or "".
func (l settingList) nearest(key string) string {
	best, dist := "", 4
	for _, s := range l {
		if strings.HasSuffix(s.Key, "."+key) {
			return s.Key
		}
		if d := distance(key, s.Key); d < dist {
			best, dist = s.Key, d
		}
	}
	return best
}

// distance returns the Levenshtein distance between two short strings.
func distance(a, b string) int {
	if len(a) > 64 {
		return len(a)
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		prev := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			next := prev + cost
			for _, d := range []int{row[j] + 1, row[j+1] + 1} {
				if d < next {
					next = d
				}
			}
			prev, row[j+1] = row[j+1], next
		}
	}
	return row[len(b)]
}

// Setting is a value that an operator has set; see Schema for the defaults.
type Setting struct {
	Meta
	Key   string
	Value string // canonical text
	By    string // the actor that wrote the row
	At    Stamp
}

// SettingRow returns the row of a setting, or nil if the setting is not set.
func (v View) SettingRow(key string) *Setting {
	return get[*Setting](v.txn, tableSettings, key)
}

// SettingRows returns the rows of all settings that are set.
func (v View) SettingRows() []*Setting { return all[*Setting](v.txn, tableSettings) }

// SetSetting gives a setting a value.
type SetSetting struct {
	Key   string
	Value string // any accepted spelling; stored in canonical form
	If    Match
}

func (*SetSetting) kind() Kind                       { return KindSetSetting }
func (c *SetSetting) auditSummary() (string, string) { return c.Key, clip(c.Value, 256) }
func (c *SetSetting) level() uint32                  { return levelOf(c.Key, c.Value) }

func (c *SetSetting) apply(t *tx) *Error {
	old := get[*Setting](t.txn, tableSettings, c.Key)
	if err := match(c.If, metaOf(old), "setting "+c.Key); err != nil {
		return err
	}
	canon, err := t.settings().canonical(levelIn(t.txn), c.Key, c.Value)
	if err != nil {
		return err
	}
	// The revision of this row ends all earlier sign-ins, so it must change only with the value.
	if repeats := c.Key == signInProvider && old != nil && old.Value == canon; repeats && levelIn(t.txn) >= levelKeepSignIns {
		return nil
	}
	t.putSetting(old, c.Key, canon)
	t.noteResume(old)
	return nil
}

// UnsetSetting resets a setting to its default.
type UnsetSetting struct {
	Key string
	If  Match
}

func (*UnsetSetting) kind() Kind                       { return KindUnsetSetting }
func (c *UnsetSetting) auditSummary() (string, string) { return c.Key, "default" }
func (c *UnsetSetting) level() uint32                  { return levelOf(c.Key, "") }

func (c *UnsetSetting) apply(t *tx) *Error {
	if _, ok := t.settings().find(c.Key); !ok {
		return t.settings().unknown(c.Key)
	}
	old := get[*Setting](t.txn, tableSettings, c.Key)
	if err := match(c.If, metaOf(old), "setting "+c.Key); err != nil {
		return err
	}
	if old == nil {
		return nil // The setting is already unset.
	}
	t.del(tableSettings, old)
	t.dropSettingSecret(c.Key)
	t.noteResume(old)
	return nil
}

// ImportSettings sets several settings atomically.
type ImportSettings struct {
	Pairs []Pair
	Reset bool // reset all other settings, except secrets, to their defaults
}

func (*ImportSettings) kind() Kind { return KindImportSettings }
func (c *ImportSettings) auditSummary() (string, string) {
	keys := make([]string, len(c.Pairs))
	for i, p := range c.Pairs {
		keys[i] = p.Key
	}
	return "settings", clip(fmt.Sprintf("%d: %s", len(keys), strings.Join(keys, ",")), 256)
}

func (c *ImportSettings) level() uint32 {
	level := uint32(1)
	for _, p := range c.Pairs {
		level = max(level, levelOf(p.Key, p.Value))
	}
	return level
}

func (c *ImportSettings) apply(t *tx) *Error {
	canon := make(map[string]string, len(c.Pairs))
	for _, p := range c.Pairs {
		v, err := t.settings().canonical(levelIn(t.txn), p.Key, p.Value)
		if err != nil {
			return err
		}
		if _, twice := canon[p.Key]; twice {
			return refuse(CodeInvalid, "setting %q is listed twice", p.Key)
		}
		canon[p.Key] = v
	}
	if c.Reset {
		for _, s := range all[*Setting](t.txn, tableSettings) {
			// Secrets are not reset, because an import cannot contain them.
			if _, named := canon[s.Key]; !named && s.Value != SealedValue {
				t.del(tableSettings, s)
			}
		}
	}
	for _, p := range c.Pairs { // Use the given order, because map order would differ between nodes.
		old := get[*Setting](t.txn, tableSettings, p.Key)
		if old == nil || old.Value != canon[p.Key] {
			t.putSetting(old, p.Key, canon[p.Key])
		}
	}
	return nil
}

// settings returns the settings that exist at the cluster's feature level.
func (t *tx) settings() settingList { return settingsOf(t.txn) }

func (t *tx) putSetting(old *Setting, key, value string) {
	row := &Setting{Meta: t.changed(metaOf(old)), Key: key, Value: value, By: t.actor.String(), At: t.now}
	t.put(tableSettings, row)
}

func metaOf(s *Setting) Meta {
	if s == nil {
		return Meta{}
	}
	return s.Meta
}

// IsState reports whether a setting records a temporary state of the cluster instead of its configuration. Exports, imports
// and restores into a running cluster leave such settings alone.
func IsState(key string) bool {
	return slices.Contains([]string{
		string(SchedulerPause), SettingClosed, string(ClusterHold), string(ClusterAcceptSecret), string(DoorHTTPSPending),
	}, key)
}

// Networks parses the canonical value of a setting of type networks. It panics on invalid input.
func Networks(canonical string) []netip.Prefix {
	var out []netip.Prefix
	for _, text := range splitList(canonical) {
		out = append(out, Unmap(netip.MustParsePrefix(text)))
	}
	return out
}

// Unmap converts an IPv4-mapped IPv6 network, such as ::ffff:10.0.0.0/104, to IPv4. Addresses are compared in IPv4 form, and netip
// never matches an IPv4 address against an IPv6 prefix.
func Unmap(p netip.Prefix) netip.Prefix {
	if p.Addr().Is4In6() && p.Bits() >= 96 {
		return netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p
}
