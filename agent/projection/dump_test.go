package projection

import (
	"fmt"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"
	"unsafe"
)

// dumper writes everything that can be reached from a value as lines of "path = value". It uses reflection and reads unexported
// fields, so it covers fields that are added later. It cannot see the variables of a closure, so it calls each function that
// takes only text with the probes, and writes the results.
type dumper struct {
	probes []string
	skip   map[string]bool // fields, as Type.field
	seen   map[visited]string
	lines  []string
}

type visited struct {
	at   unsafe.Pointer
	kind reflect.Type
}

const module = "github.com/ushercluster/usher/"

func (d *dumper) line(path string, value any) {
	d.lines = append(d.lines, path+" = "+fmt.Sprint(value))
}

// addressable returns a copy of v whose unexported fields can be made readable.
func addressable(v reflect.Value) reflect.Value {
	c := reflect.New(v.Type()).Elem()
	c.Set(v)
	return c
}

func (d *dumper) dump(path string, v reflect.Value) {
	switch kind := v.Kind(); {
	case (kind == reflect.Pointer || kind == reflect.Interface || kind == reflect.Func) && v.IsNil():
		d.line(path, "nil")
	case kind == reflect.Pointer:
		key := visited{v.UnsafePointer(), v.Type()}
		if first, ok := d.seen[key]; ok {
			d.line(path, "same as "+first)
			return
		}
		d.seen[key] = path
		d.dump(path, v.Elem())
	case kind == reflect.Interface:
		d.dump(path+".("+v.Elem().Type().String()+")", addressable(v.Elem()))
	case kind == reflect.Struct:
		d.dumpStruct(path, v)
	case kind == reflect.Map:
		keys := v.MapKeys()
		slices.SortFunc(keys, func(a, b reflect.Value) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		for _, key := range keys {
			d.dump(fmt.Sprintf("%s[%v]", path, key), addressable(v.MapIndex(key)))
		}
	case (kind == reflect.Slice || kind == reflect.Array) && v.Type().Elem().Kind() == reflect.Uint8:
		d.line(path, fmt.Sprintf("%q", v.Bytes()))
	case kind == reflect.Slice || kind == reflect.Array:
		for i := range v.Len() {
			d.dump(fmt.Sprintf("%s[%d]", path, i), v.Index(i))
		}
	case kind == reflect.Func:
		d.dumpFunc(path, v)
	case kind != reflect.Chan:
		d.line(path, v)
	}
}

// dumpStruct does not descend into types of other modules, which hold locks, connections and other state that is no configuration.
func (d *dumper) dumpStruct(path string, v reflect.Value) {
	switch t := v.Type(); {
	case t == reflect.TypeFor[time.Time](), t == reflect.TypeFor[netip.Prefix](), t == reflect.TypeFor[netip.Addr]():
		d.line(path, v.Interface())
	case t.PkgPath() == "sync/atomic":
		d.dump(path, addressable(v.Addr().MethodByName("Load").Call(nil)[0]))
	case t.PkgPath() == "" || strings.HasPrefix(t.PkgPath(), module):
		for i := range t.NumField() {
			if f, name := v.Field(i), t.Field(i).Name; !d.skip[t.Name()+"."+name] {
				d.dump(path+"."+name, reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Elem())
			}
		}
	}
}

func (d *dumper) dumpFunc(path string, f reflect.Value) {
	d.line(path, runtime.FuncForPC(f.Pointer()).Name())
	t, probes := f.Type(), d.probes
	if t.NumOut() == 0 {
		return
	}
	if t.NumIn() == 0 {
		probes = probes[:1]
	}
	for n, probe := range probes {
		var in []reflect.Value
		for in0 := range t.Ins() {
			if in0.Kind() != reflect.String && in0 != reflect.TypeFor[[]byte]() {
				return
			}
			in = append(in, reflect.ValueOf(probe).Convert(in0))
		}
		for i, out := range f.Call(in) {
			result := fmt.Sprintf("%s(probe %d).%d", path, n, i)
			if err, ok := out.Interface().(error); ok {
				d.line(result, err)
			} else {
				d.dump(result, addressable(out))
			}
		}
	}
}
