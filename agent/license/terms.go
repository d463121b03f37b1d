package license

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Kind is what a term of a license counts.
type Kind string

// A term counts nodes, one of four kinds of seats, or tokens.
const (
	Nodes    Kind = "nodes"    // nodes of the cluster
	Named    Kind = "named"    // seats of one user each
	Document Kind = "document" // seats of one user on one document
	Session  Kind = "session"  // seats of one session at a time
	Usage    Kind = "usage"    // one-hour sessions per 28 days
	Token    Kind = "token"    // Qlik Sense: each buys one named seat or ten usage seats
)

func kinds() []Kind { return []Kind{Nodes, Named, Document, Session, Usage, Token} }

// Term is a number that the license grants, for a time.
type Term struct {
	Tag   string // the tag of the line that grants the term
	Kind  Kind
	Count int       // for Nodes, AnyNumber means unlimited
	From  time.Time // zero: no beginning
	Until time.Time // exclusive; zero: no end
}

// MaxCount is the largest number that a term may have.
const MaxCount = 10_000_000

// AnyNumber is the count of a term that sets no limit.
const AnyNumber = MaxCount

// Vendor tags and values that need special handling.
const (
	tagProductLevel = "PRODUCTLEVEL"
	levelSense      = "50" // Qlik Sense, whose licenses count users or tokens, and no nodes

	tagIgnoreTokens = "IGNORE_TOKENS" // YES: the file's tokens are not granted

	tagProfessional = "PROFESSIONAL"
	tagAnalyzer     = "ANALYZER"
)

// Defaults returns the built-in tags. The names with CALS are usher's own, and the others are the vendor's.
func Defaults() map[string]Kind {
	return map[string]Kind{
		"NUMBER_OF_CLUSTER_NODES": Nodes,
		tagProfessional:           Named,
		tagAnalyzer:               Named,
		"NAMED_CALS":              Named,
		"DOCUMENT_CALS":           Document,
		"SESSION_CALS":            Session,
		"USAGE_CALS":              Usage,
		"TOKENS":                  Token,
	}
}

// Terms returns the lines with a known tag, in the order of the file. aliases are additional tags, in
// upper case, and override Defaults. Two lines of one kind must not be valid at the same time, unless
// it is known that they add up. Problems are returned as Errors.
func (f *File) Terms(aliases map[string]Kind) ([]Term, error) {
	known := f.kinds(aliases)
	var terms []Term
	var errs Errors
	before := map[Kind][]Line{}
	for _, l := range f.Lines {
		kind, ok := known[l.Tag]
		if !ok {
			continue
		}
		n, err := parseCount(l.Value)
		if err != nil {
			errs = errs.with(l.Number, "%s %s", l.Tag, err)
			continue
		}
		if i := slices.IndexFunc(before[kind], l.overlaps); i >= 0 {
			errs = errs.with(l.Number, "%s", overlapText(kind, before[kind][i], l))
			continue
		}
		before[kind] = append(before[kind], l)
		terms = append(terms, Term{Tag: l.Tag, Kind: kind, Count: n, From: l.From, Until: l.Until})
	}
	if len(errs) > 0 {
		return nil, errs
	}
	if len(before[Nodes]) == 0 {
		terms = append(terms, f.anyNodes()...)
	}
	return terms, nil
}

// kinds maps each tag to the quantity that it grants in this file.
func (f *File) kinds(aliases map[string]Kind) map[string]Kind {
	known := Defaults()
	maps.Copy(known, aliases)
	if slices.ContainsFunc(f.Lines, Line.ignoresTokens) {
		maps.DeleteFunc(known, func(_ string, k Kind) bool { return k == Token })
	}
	return known
}

// is reports whether a line has a tag and a value, without regard to case.
func (l Line) is(tag, value string) bool {
	return l.Tag == tag && strings.EqualFold(strings.TrimSpace(l.Value), value)
}

func (l Line) ignoresTokens() bool { return l.is(tagIgnoreTokens, "YES") }

// anyNodes returns a term for unlimited nodes if the licensed product has no node limit, and nil otherwise.
func (f *File) anyNodes() []Term {
	for _, l := range f.Lines {
		if l.is(tagProductLevel, levelSense) {
			return []Term{{Tag: l.Tag, Kind: Nodes, Count: AnyNumber, From: l.From, Until: l.Until}}
		}
	}
	return nil
}

// Unused returns the lines that have no effect.
func (f *File) Unused(aliases map[string]Kind) []Line {
	known := f.kinds(aliases)
	return slices.DeleteFunc(slices.Clone(f.Lines), func(l Line) bool {
		return known[l.Tag] != "" || l.Tag == tagTimeLimit && !l.limit().IsZero() || l.is(tagProductLevel, levelSense) || l.ignoresTokens()
	})
}

// parseCount parses a term's number. It accepts only digits, because signs, points and commas are ambiguous.
func parseCount(value string) (int, error) {
	text := strings.TrimSpace(value)
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil || n > MaxCount {
		return 0, fmt.Errorf("is %s: it must be a whole number from 0 to %d, with digits only", quote(value), MaxCount)
	}
	return int(n), nil //nolint:gosec // at most MaxCount
}

// overlaps reports whether two lines of the same kind conflict because their periods overlap. Professional and analyzer users are
// different people, so their counts add up and do not conflict.
func (l Line) overlaps(o Line) bool {
	if l.Tag != o.Tag && forUsers(l.Tag) && forUsers(o.Tag) {
		return false
	}
	return (l.Until.IsZero() || o.From.Before(l.Until)) && (o.Until.IsZero() || l.From.Before(o.Until))
}

func forUsers(tag string) bool { return tag == tagProfessional || tag == tagAnalyzer }

func overlapText(kind Kind, a, b Line) string {
	const fix = "leave one out, or give them periods that do not overlap"
	if a.Tag == b.Tag {
		return fmt.Sprintf("%s is already in line %d, for the same time: %s", b.Tag, a.Number, fix)
	}
	return fmt.Sprintf("%s and %s in line %d both count %s for the same time, and it is not known whether they add up: %s",
		b.Tag, a.Tag, a.Number, kind, fix)
}

// ParseAliases parses aliases for Terms, each written as TAG=kind. The result does not include the
// defaults.
func ParseAliases(list []string) (map[string]Kind, error) {
	aliases := map[string]Kind{}
	for _, one := range list {
		left, right, ok := strings.Cut(one, "=")
		tag, kind := canonicalTag(left), Kind(strings.ToLower(strings.TrimSpace(right)))
		switch {
		case !ok || tag == "" || strings.Contains(tag, ";") || textProblem(tag) != "":
			return nil, fmt.Errorf("alias %s: write TAG=kind, such as NAMED_USERS=named", quote(one))
		case tag == tagTimeLimit:
			return nil, errors.New("alias " + tagTimeLimit + ": it says when a license ends, and cannot count something")
		case !slices.Contains(kinds(), kind):
			return nil, fmt.Errorf("alias %s: there is no kind %s: use one of %s", quote(one), quote(string(kind)), kindList())
		case aliases[tag] != "" && aliases[tag] != kind:
			return nil, fmt.Errorf("alias %s: %s already means %s: leave one out", quote(one), tag, aliases[tag])
		}
		aliases[tag] = kind
	}
	return aliases, nil
}

func kindList() string {
	var names []string
	for _, k := range kinds() {
		names = append(names, string(k))
	}
	return strings.Join(names, ", ")
}

// Accept returns the terms of a file that is applied at the given time. It is stricter than Terms, which must keep reading
// whatever earlier releases accepted: it refuses attributes that share a line, because their dates would be overlooked, and it
// holds back all terms until the start that TIMELIMIT names.
func (f *File) Accept(aliases map[string]Kind, at time.Time) ([]Term, error) {
	known := f.kinds(aliases)
	var errs Errors
	for _, l := range f.Lines {
		if tag := hiddenTag(l.Raw, known); tag != "" {
			errs = errs.with(l.Number, "it holds several attributes, such as %s: were line breaks lost when it was copied? "+
				"Put each attribute on its own line", tag)
		}
	}
	if len(errs) > 0 {
		return nil, errs
	}
	terms, err := f.Terms(aliases)
	i := slices.IndexFunc(f.Lines, func(l Line) bool { return l.Tag == tagTimeLimit })
	if err != nil || i < 0 || !f.Lines[i].From.After(at) {
		return terms, err
	}
	return notBefore(terms, f.Lines[i])
}

// notBefore delays terms until the start of a TIMELIMIT line.
func notBefore(terms []Term, limit Line) ([]Term, error) {
	if len(terms) == 0 { // only a term can have a start date, so add one that grants the default of one node
		terms = []Term{{Tag: limit.Tag, Kind: Nodes, Count: 1}}
	}
	for i := range terms {
		t := &terms[i]
		if !t.Until.IsZero() && !t.Until.After(limit.From) {
			const text = "%s ends before the license begins: correct the dates, or leave that attribute out"
			return nil, Errors{}.with(limit.Number, text, t.Tag)
		}
		if t.From.Before(limit.From) {
			t.From = limit.From
		}
	}
	return terms, nil
}

var (
	// wordBeforeSemicolon matches what may be an attribute's name, without digits that precede it.
	wordBeforeSemicolon = regexp.MustCompile(`([A-Za-z_][A-Za-z0-9_]*)[ \t]*;`)
	// serialAtEnd matches the end of a serial number.
	serialAtEnd = regexp.MustCompile(`[0-9]{4}$`)
)

// hiddenTag returns the name of an attribute that would affect the license but stands in the middle of line, or "" if there is none. A
// remark or a value may mention a product such as PROFESSIONAL, so every name except TIMELIMIT counts only if it follows a serial number
// or another attribute.
func hiddenTag(line string, known map[string]Kind) string {
	for _, m := range wordBeforeSemicolon.FindAllStringSubmatchIndex(line, -1) {
		before, word := strings.TrimSpace(line[:m[2]]), line[m[2]:m[3]]
		switch columns := strings.Count(before, ";"); {
		case strings.Trim(before, "#/") == "": // The word is not hidden: it is the line's own attribute, or one that is commented out.
		case strings.EqualFold(word, tagTimeLimit):
			return tagTimeLimit
		// Ignore a word that has no effect, or that is the value of the line's own attribute.
		case known[word] == "" && word != tagProductLevel, columns == 1 && strings.HasSuffix(before, ";"):
		case columns > 0, serialAtEnd.MatchString(before):
			return word
		}
	}
	return ""
}
