package yamlfile

import (
	"encoding"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// Decode stores the value of n in the variable that into points to. Struct fields are matched by their JSON names, and stay
// unchanged if the file omits them or gives null. A single value is accepted for a list. A time without an offset is interpreted in
// zone. at is the path of n for error messages, such as "tasks.nightly". Errors have the type *Error.
//
// Only the types in usher's own files are supported: structs, maps, slices, strings, integers, booleans, times, and implementations of
// encoding.TextUnmarshaler.
func Decode(n *yaml.Node, into any, at string, zone *time.Location) error {
	return decoder{zone}.value(n, reflect.ValueOf(into).Elem(), at)
}

type decoder struct{ zone *time.Location }

func (d decoder) value(n *yaml.Node, into reflect.Value, at string) error {
	if IsNull(n) {
		return nil
	}
	switch into.Kind() {
	case reflect.Pointer:
		into.Set(reflect.New(into.Type().Elem()))
		return d.value(n, into.Elem(), at)
	case reflect.Slice:
		if _, text := into.Addr().Interface().(encoding.TextUnmarshaler); !text {
			return d.list(n, into, at)
		}
	case reflect.Map:
		return d.table(n, into, at)
	case reflect.Struct:
		if into.Type() != reflect.TypeFor[time.Time]() {
			return d.fields(n, into, at)
		}
	}
	if n.Kind != yaml.ScalarNode {
		return &Error{n.Line, at + ": a single value is expected here", "give one value"}
	}
	next, err := d.scalar(n.Value, into)
	if err != nil {
		return &Error{n.Line, at + ": " + err.Error(), next}
	}
	return nil
}

// scalar decodes a scalar. On error, next tells the user how to fix it.
func (d decoder) scalar(text string, into reflect.Value) (next string, err error) {
	switch v := into.Addr().Interface().(type) {
	case *time.Time:
		*v, next, err = ParseTime(text, d.zone)
		return next, err
	case encoding.TextUnmarshaler:
		return "correct the value", v.UnmarshalText([]byte(text))
	}
	switch into.Kind() {
	case reflect.String:
		into.SetString(text)
	case reflect.Bool:
		i := slices.Index([]string{"false", "true", "no", "yes", "off", "on"}, strings.ToLower(text))
		if i < 0 {
			return "write true or false", fmt.Errorf("%.64q is neither true nor false", text)
		}
		into.SetBool(i%2 == 1)
	case reflect.Int, reflect.Int64:
		var n int
		n, next, err = parseInt(text)
		into.SetInt(int64(n))
	default:
		return "", fmt.Errorf("a %s cannot be read from a file", into.Type())
	}
	return next, err
}

func (d decoder) list(n *yaml.Node, into reflect.Value, at string) error {
	items := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		items = n.Content
	}
	into.Set(reflect.MakeSlice(into.Type(), len(items), len(items)))
	for i, item := range items {
		if err := d.item(item, into.Index(i), at); err != nil {
			return err
		}
	}
	return nil
}

func (d decoder) table(n *yaml.Node, into reflect.Value, at string) error {
	pairs, err := Pairs(n)
	if err != nil {
		return err
	}
	into.Set(reflect.MakeMap(into.Type()))
	for _, p := range pairs {
		value := reflect.New(into.Type().Elem()).Elem()
		if err := d.item(p.Value, value, at+"."+p.Key); err != nil {
			return err
		}
		into.SetMapIndex(reflect.ValueOf(p.Key), value)
	}
	return nil
}

// item decodes an element of a list or map. It rejects an explicit null, because the user may have meant the word.
func (d decoder) item(n *yaml.Node, into reflect.Value, at string) error {
	if IsNull(n) && n.Value != "" {
		return &Error{n.Line, fmt.Sprintf("%s: %s means \"no value\" in YAML", at, n.Value),
			fmt.Sprintf(`write "%s" for the text, or "" for none`, n.Value)}
	}
	return d.value(n, into, at)
}

func (d decoder) fields(n *yaml.Node, into reflect.Value, at string) error {
	pairs, err := Pairs(n)
	if err != nil {
		return err
	}
	fields := slices.DeleteFunc(reflect.VisibleFields(into.Type()), func(f reflect.StructField) bool { return f.Anonymous || !f.IsExported() })
	lines := map[int]int{} // line of each field seen so far
	for _, p := range pairs {
		i, known := fieldOf(fields, p.Key)
		if i < 0 {
			return &Error{p.Line, fmt.Sprintf("%s: %.64q is not known", at, p.Key), "use one of " + strings.Join(known, ", ")}
		}
		if lines[i] > 0 {
			return &Error{p.Line, fmt.Sprintf("%s.%s is already set in line %d", at, p.Key, lines[i]), "keep one of the two"}
		}
		lines[i] = p.Line
		if err := d.value(p.Value, into.FieldByIndex(fields[i].Index), at+"."+p.Key); err != nil {
			return err
		}
	}
	return nil
}

// fieldOf returns the index of the struct field with the given JSON name, ignoring case. If there is none, it returns -1 and all
// valid names.
func fieldOf(fields []reflect.StructField, key string) (int, []string) {
	var names []string
	for i, f := range fields {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if strings.EqualFold(name, key) {
			return i, nil
		}
		names = append(names, name)
	}
	return -1, names
}

// parseInt parses an integer. It accepts YAML's forms 0x1F, 0o17, 0b11, 1_000, 1e3 and 3.0, but rejects ambiguous ones such as 010 and
// 1.000.
func parseInt(text string) (n int, next string, err error) {
	s := strings.ReplaceAll(text, "_", "")
	// Reject a number such as 010, which means ten in YAML 1.2 but eight in earlier versions.
	if ten, err := strconv.Atoi(s); err == nil {
		eight, err := strconv.ParseInt(s, 8, 0)
		if strings.HasPrefix(strings.TrimLeft(s, "+-"), "0") && err == nil && int(eight) != ten {
			return 0, fmt.Sprintf("write %d or %d", ten, eight),
				fmt.Errorf("%.64s is %d to some programs and %d to others", text, ten, eight)
		}
		return ten, "", nil
	}
	if n, err := strconv.ParseInt(s, 0, 0); err == nil {
		return int(n), "", nil
	}
	f, err := strconv.ParseFloat(s, 64)
	if err != nil || f != math.Trunc(f) || math.Abs(f) > 1<<31 {
		return 0, "use a number such as 10", fmt.Errorf("%.64q is not a whole number, or is too large", text)
	}
	if _, fraction, _ := strings.Cut(s, "."); len(fraction) == 3 {
		return 0, "write it without a point", fmt.Errorf("%.64s is ambiguous: it could mean %.0f or %s", text, f,
			strings.ReplaceAll(s, ".", ""))
	}
	return int(f), "", nil
}

// ParseTime parses a time in RFC 3339 or in one of YAML's forms, which may omit the offset, the seconds or the whole time of day. A
// time without an offset is interpreted in zone. If it fails, next says how to write the time.
func ParseTime(text string, zone *time.Location) (t time.Time, next string, err error) {
	day, clock, _ := strings.Cut(strings.Replace(strings.ToUpper(text), "T", " ", 1), " ")
	s := day + " " + strings.ReplaceAll(clock, " ", "") // "6:00 +01:00" is "6:00+01:00"
	for _, layout := range []string{
		"2006-1-2 15:4:5Z07:00", "2006-1-2 15:4:5Z0700", "2006-1-2 15:4:5Z07",
		"2006-1-2 15:4Z07:00", "2006-1-2 15:4Z0700", "2006-1-2 15:4Z07",
	} {
		if t, err := time.Parse(layout, s); err == nil {
			return t, "", nil
		}
	}
	for _, layout := range []string{"2006-1-2 15:4:5", "2006-1-2 15:4", "2006-1-2 "} {
		if shown, err := time.Parse(layout, s); err == nil {
			t, err := inZone(shown, zone)
			return t, "write it with its offset, such as " + t.Format(time.RFC3339), err
		}
	}
	return t, "use the form 2030-01-31T06:00:00Z, or 2030-01-31 06:00 for a local time", fmt.Errorf("%.64q is not a valid time", text)
}

// inZone interprets the date and time of shown as local time in zone. If a clock change skips or repeats that local time, it
// returns an error together with a nearby valid time.
func inZone(shown time.Time, zone *time.Location) (time.Time, error) {
	t := time.Date(shown.Year(), shown.Month(), shown.Day(), shown.Hour(), shown.Minute(), shown.Second(), shown.Nanosecond(), zone)
	shows := func(t time.Time) bool { return t.Format(time.DateTime) == shown.Format(time.DateTime) }
	if !shows(t) {
		return t, errors.New("the time zone " + zone.String() + " skips " + shown.Format(time.DateTime) + " because of a clock change")
	}
	for _, near := range []time.Time{t.AddDate(0, 0, -1), t.AddDate(0, 0, 1)} {
		_, offset := near.Zone()
		if other := shown.Add(-time.Duration(offset) * time.Second).In(zone); shows(other) && !other.Equal(t) {
			return t, errors.New("the time zone " + zone.String() + " has the time " + shown.Format(time.DateTime) +
				" twice because of a clock change")
		}
	}
	return t, nil
}
