package deep

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"
)

// mostDifferences is how many differences a failure shows. One missing rule often changes every element of a long list.
const mostDifferences = 5

// Diff returns a line for each of the first fields in which the [Text] of two values differs. Each has the field's path and both values.
func Diff(want, got any) string {
	var found differences
	found.compare("", reflect.ValueOf(want), reflect.ValueOf(got))
	if found.count > len(found.lines) {
		found.lines = append(found.lines, fmt.Sprintf("  … and %d more differences", found.count-len(found.lines)))
	}
	return strings.Join(found.lines, "\n")
}

// DiffJSON is [Diff] for two JSON texts.
func DiffJSON(want, got string) string { return Diff(decoded(want), decoded(got)) }

// decoded returns the value of a JSON text, or the text itself if it is none.
func decoded(text string) (value any) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil {
		return text
	}
	return value
}

// differences counts the fields that differ, and has a line for the first ones.
type differences struct {
	lines []string
	count int
}

func (d *differences) add(path, want, got string) {
	d.count++
	if d.count <= mostDifferences {
		d.lines = append(d.lines, fmt.Sprintf("  %s: want %s, got %s", cmp.Or(strings.TrimPrefix(path, "."), "the value"), want, got))
	}
}

// compare adds the innermost parts of two values that differ. If no part does, it adds the values themselves.
func (d *differences) compare(path string, want, got reflect.Value) {
	wantText, gotText := show(want, " "), show(got, " ")
	if wantText == gotText {
		return
	}
	before := d.count
	want, got = dereferenced(want), dereferenced(got)
	if want.IsValid() && got.IsValid() && want.Type() == got.Type() && !hasOwnText(want.Type()) {
		d.compareParts(path, want, got)
	}
	if d.count == before {
		d.add(path, brief(wantText), brief(gotText)+noteOnClock(want, got))
	}
}

func (d *differences) compareParts(path string, want, got reflect.Value) {
	switch kind := want.Kind(); {
	case kind == reflect.Struct:
		for _, field := range ExportedFields(want.Type()) {
			if !isOutsideTheModel(want.Type(), field.Name) {
				d.compare(path+"."+field.Name, want.Field(field.Index), got.Field(field.Index))
			}
		}
	case kind == reflect.Map:
		keys := map[string]reflect.Value{}
		for _, key := range slices.Concat(want.MapKeys(), got.MapKeys()) {
			keys[fmt.Sprint(key)] = key
		}
		for _, name := range slices.Sorted(maps.Keys(keys)) {
			d.compare(path+"."+name, want.MapIndex(keys[name]), got.MapIndex(keys[name]))
		}
	case kind == reflect.Slice && want.Type().Elem().Kind() != reflect.Uint8:
		if want.Len() != got.Len() {
			d.add(path, fmt.Sprint(want.Len(), " elements"), fmt.Sprint(got.Len()))
		}
		for i := range max(want.Len(), got.Len()) {
			d.compare(fmt.Sprintf("%s[%d]", path, i), elementAt(want, i), elementAt(got, i))
		}
	}
}

// noteOnClock says if a store has used the real time. The clocks of cases are years away from that.
func noteOnClock(want, got reflect.Value) string {
	isNow := func(v reflect.Value) bool {
		return v.IsValid() && v.Type() == reflect.TypeFor[time.Time]() && time.Since(v.Interface().(time.Time)).Abs() < time.Hour
	}
	if isNow(got) && !isNow(want) {
		return ", which is the real time: use OpenOptions.Clock"
	}
	return ""
}

// dereferenced returns what pointers and interfaces lead to. It is invalid after a nil.
func dereferenced(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	return v
}

// elementAt returns an invalid value after the end of the slice.
func elementAt(slice reflect.Value, i int) reflect.Value {
	if i >= slice.Len() {
		return reflect.Value{}
	}
	return slice.Index(i)
}

// brief returns the text of a value for one line of a difference.
func brief(text string) string {
	const longest = 300
	return Clip(cmp.Or(strings.TrimSpace(text), "an empty value"), longest)
}

// Clip returns the beginning of a text that has more than so many bytes.
func Clip(text string, longest int) string {
	if len(text) <= longest {
		return text
	}
	return strings.ToValidUTF8(text[:longest], "") + "…"
}
