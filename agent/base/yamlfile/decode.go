package yamlfile

import (
	"encoding"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// Decode sets what into points to. The keys of structs are their names in JSON; what the file
// leaves out, or says null of, stays as it is. One value stands for a list of one. A time that
// names no offset is read by the clocks of zone. at is where n stands, such as "tasks.nightly",
// for errors, which are *Error.
//
// It knows what files of ours hold: structs, maps and lists of text and whole numbers, times, and
// what reads itself from text.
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
		return d.list(n, into, at)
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

// scalar returns the next step with an error.
func (d decoder) scalar(text string, into reflect.Value) (next string, err error) {
	switch v := into.Addr().Interface().(type) {
	case *time.Time:
		*v, next, err = instant(text, d.zone)
		return next, err
	case encoding.TextUnmarshaler:
		return "correct the value", v.UnmarshalText([]byte(text))
	}
	switch into.Kind() {
	case reflect.String:
		into.SetString(text)
	case reflect.Int:
		var n int
		n, next, err = whole(text)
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

// item is a value that cannot be left out: who typed null there may have meant the word.
func (d decoder) item(n *yaml.Node, into reflect.Value, at string) error {
	if IsNull(n) && n.Value != "" {
		return &Error{n.Line, fmt.Sprintf("%s: %s means nothing in YAML", at, n.Value), fmt.Sprintf(`write "%s" for the text, or "" for none`, n.Value)}
	}
	return d.value(n, into, at)
}

func (d decoder) fields(n *yaml.Node, into reflect.Value, at string) error {
	pairs, err := Pairs(n)
	if err != nil {
		return err
	}
	lines := map[int]int{} // of the fields that were there
	for _, p := range pairs {
		i, known := fieldOf(into.Type(), p.Key)
		if i < 0 {
			return &Error{p.Line, fmt.Sprintf("%s: %.64q is not known", at, p.Key), "use one of " + strings.Join(known, ", ")}
		}
		if lines[i] > 0 {
			return &Error{p.Line, fmt.Sprintf("%s.%s is given in line %d already", at, p.Key, lines[i]), "keep one of the two"}
		}
		lines[i] = p.Line
		if err := d.value(p.Value, into.Field(i), at+"."+p.Key); err != nil {
			return err
		}
	}
	return nil
}

// fieldOf finds a struct's field by its name in JSON, in small letters or not; -1 and all names if there is none.
func fieldOf(t reflect.Type, key string) (int, []string) {
	var names []string
	for i := range t.NumField() {
		name, _, _ := strings.Cut(t.Field(i).Tag.Get("json"), ",")
		if strings.EqualFold(name, key) {
			return i, nil
		}
		names = append(names, name)
	}
	return -1, names
}

// whole reads a whole number as people mean it. What YAML has besides is read as it says: 0x1F, 0o17, 0b11,
// 1_000, 1e3, 3.0. What one program takes for another number than the next is refused.
func whole(text string) (n int, next string, err error) {
	s := strings.ReplaceAll(text, "_", "")
	if ten, err := strconv.Atoi(s); err == nil { // 010 is ten, and was eight until YAML 1.2
		eight, err := strconv.ParseInt(s, 8, 0)
		if strings.HasPrefix(strings.TrimLeft(s, "+-"), "0") && err == nil && int(eight) != ten {
			return 0, fmt.Sprintf("write %d or %d", ten, eight), fmt.Errorf("%.64s is %d to some programs and %d to others", text, ten, eight)
		}
		return ten, "", nil
	}
	if n, err := strconv.ParseInt(s, 0, 0); err == nil {
		return int(n), "", nil
	}
	f, err := strconv.ParseFloat(s, 64)
	if err != nil || f != math.Trunc(f) || math.Abs(f) > 1<<31 {
		return 0, "write it like 10", fmt.Errorf("%.64q is no whole number, or too large", text)
	}
	if _, fraction, _ := strings.Cut(s, "."); len(fraction) == 3 {
		return 0, "write it without a point", fmt.Errorf("%.64s is %.0f to some people and %s to others", text, f, strings.ReplaceAll(s, ".", ""))
	}
	return int(f), "", nil
}
