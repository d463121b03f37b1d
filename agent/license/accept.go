package license

import (
	"regexp"
	"slices"
	"strings"
	"time"
)

// Accept returns the terms of a file that is applied at the given time. It is stricter than Terms, which must keep reading
// whatever earlier releases accepted: it refuses attributes that share a line, because their dates would be overlooked, and it
// holds back all terms until the start that TIMELIMIT names.
func (f *File) Accept(aliases map[string]Kind, at time.Time) ([]Term, error) {
	known := f.kinds(aliases)
	var errs Errors
	for _, l := range f.Lines {
		if tag := hiddenTag(l.Raw, known); tag != "" {
			errs = errs.with(l.Number, "it holds several attributes, such as %s: were line breaks lost when it was copied? Put each attribute on its own line", tag)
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
			return nil, Errors{}.with(limit.Number, "%s ends before the license begins: correct the dates, or leave that attribute out", t.Tag)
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

// hiddenTag returns an attribute that has an effect but does not begin its line, or "" if there is none. A remark may mention a
// product such as PROFESSIONAL, and a value may name one, so those count only after a serial number or another attribute.
func hiddenTag(line string, known map[string]Kind) string {
	for _, m := range wordBeforeSemicolon.FindAllStringSubmatchIndex(line, -1) {
		before, word := strings.TrimSpace(line[:m[2]]), line[m[2]:m[3]]
		switch columns := strings.Count(before, ";"); {
		case strings.Trim(before, "#/") == "": // the line's own attribute, or one that is commented out
		case strings.EqualFold(word, tagTimeLimit):
			return tagTimeLimit
		case known[word] == "" && word != tagProductLevel, columns == 1 && strings.HasSuffix(before, ";"):
		case columns > 0, serialAtEnd.MatchString(before):
			return word
		}
	}
	return ""
}
