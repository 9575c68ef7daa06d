package selftest

import (
	"reflect"
	"regexp"
	"strings"
	"time"

	"github.com/countersign/countersign/storetest/internal/deep"
)

var (
	readMethod = regexp.MustCompile(`^(Read|List|Find|Load|Observe)`)
	cursorPath = regexp.MustCompile(`(After(Accepted|ID|Event)?|ReadEvents\.From)$`)
)

// misreadingsOf returns the ways to misread a part of a request, by their names.
func misreadingsOf(t reflect.Type) map[string]harm {
	all := map[string]harm{"ignored": func(reflect.Value) any { return reflect.Zero(t).Interface() }}
	for name, by := range map[string]int{"one less": -1, "one more": 1} {
		switch t {
		case reflect.TypeFor[time.Time]():
			all[name] = func(v reflect.Value) any { return v.Interface().(time.Time).Add(time.Duration(by) * time.Microsecond) }
		case reflect.TypeFor[int]():
			all[name] = func(v reflect.Value) any { return max(1, int(v.Int())+by) } // 0 would ignore it
		case reflect.TypeFor[uint64]():
			all[name] = func(v reflect.Value) any { return max(1, v.Uint()+uint64(by)) }
		}
	}
	return all
}

// requireRequest adds all misreadings of a read's request. One with a cursor needs them both for the
// first page and for a later one.
func (d *damages) requireRequest(method string, t reflect.Type) {
	eachPossiblePart(method, t, func(path string, part reflect.Value) {
		hasFields := part.Kind() == reflect.Pointer || part.Kind() == reflect.Struct && deep.ExportedFields(part.Type()) != nil
		if path == method || hasFields || strings.Contains(path, "[]") {
			return
		}
		if !cursorPath.MatchString(path) {
			d.open["first page: "+path] = misreadingsOf(part.Type())
		}
		if hasCursor(method, t) {
			d.open["later page: "+path] = misreadingsOf(part.Type())
		}
	})
}

func hasCursor(method string, t reflect.Type) (found bool) {
	eachPossiblePart(method, t, func(path string, _ reflect.Value) { found = found || cursorPath.MatchString(path) })
	return found
}

// tryRequest is like try for the request of a read.
func (d *damages) tryRequest(method string, req any, isNoticed func(misread any) bool) {
	page := "first page: "
	eachPart(method, settable(req), func(path string, part reflect.Value) {
		if cursorPath.MatchString(path) && !part.IsZero() {
			page = "later page: "
		}
	})
	d.try(page+method, req, isNoticed)
}
