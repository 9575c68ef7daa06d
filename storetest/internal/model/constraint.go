package model

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/text/cases"

	"github.com/countersign/countersign/eventlog"
)

// rule evaluates a constraint for the model. It goes over the whole history each time.
type rule struct{ eventlog.Constraint }

// heldValue is a value that an event source holds under a constraint.
type heldValue struct {
	part    string // the part of the sequence to which the constraint applies
	source  string
	value   string
	number  uint64
	inBatch bool
}

// claimOf returns what an event does under the constraint: it frees the source's value, claims a
// value, or neither.
func (r rule) claimOf(e eventlog.Event) (frees, claims bool, value string) {
	if slices.Contains(r.RemovedBy, e.Type) {
		return true, false, ""
	}
	i := slices.IndexFunc(r.Covers, func(c eventlog.Covered) bool { return c.Type == e.Type })
	if i < 0 {
		return false, false, ""
	}
	if r.Kind == eventlog.UniqueEventType {
		return false, true, ""
	}
	content := parseJSON(e.Content)
	for place, name := range r.Covers[i].Properties {
		if v, ok := property(content, name); ok && v != nil {
			one := identityOf(v, r.IgnoreCase)
			value += fmt.Sprintf("%d:%d:%s;", place, len(one), one)
		}
	}
	return false, value != "", value
}

// part returns the part of the sequence that the event belongs to, according to Within.
func (r rule) part(e eventlog.Event) string {
	name := ""
	for _, one := range []struct {
		within bool
		id     string
	}{{r.Within.SourceType, e.SourceType}, {r.Within.StreamType, e.StreamType}, {r.Within.StreamID, e.StreamID}} {
		if one.within {
			name += fmt.Sprintf("%d:%s;", len(one.id), one.id)
		}
	}
	return name
}

// conflictWith returns the held value because of which the constraint refuses the event, if there
// is one.
func (r rule) conflictWith(held []heldValue, e eventlog.Event) (heldValue, bool) {
	_, claims, value := r.claimOf(e)
	part := r.part(e)
	i := slices.IndexFunc(held, func(h heldValue) bool {
		return claims && h.part == part && (r.Kind == eventlog.UniqueEventType && h.source == e.Source || r.Kind == eventlog.UniqueValue && h.value == value && h.source != e.Source)
	})
	if i < 0 {
		return heldValue{}, false
	}
	return held[i], true
}

// heldAfter returns the held values after an event that was stored or that the constraint does not
// refuse.
func (r rule) heldAfter(held []heldValue, e eventlog.Event, number uint64, inBatch bool) []heldValue {
	frees, claims, value := r.claimOf(e)
	if !frees && !claims {
		return held
	}
	part := r.part(e)
	own := func(h heldValue) bool { return h.part == part && h.source == e.Source }
	_, refused := r.conflictWith(held, e)
	switch i := slices.IndexFunc(held, own); {
	case frees, refused && r.Kind == eventlog.UniqueValue:
		// A refused event was stored before the constraint existed. The first holder keeps the
		// value, and this source holds nothing.
		return slices.DeleteFunc(held, own)
	case refused, i >= 0 && held[i].value == value:
		return held // the source's earlier event keeps holding the value
	}
	return append(slices.DeleteFunc(held, own), heldValue{part, e.Source, value, number, inBatch})
}

// The model compares JSON values by their meaning. It does that by itself, so that the library's
// rules are not tested against themselves.

// escape matches an escaped character. The group matches half of a surrogate pair without the other
// half, which encoding/json would replace.
var escape = regexp.MustCompile(`\\(?:u[dD][89abAB]..\\u[dD][c-fC-F]..|(u[dD][89a-fA-F]..)|.)`)

// halfSurrogate marks such a half in a parsed string.
const halfSurrogate = "\ufdd0"

// KeepHalves replaces halves of surrogate pairs by texts that encoding/json keeps.
func KeepHalves(doc []byte) []byte {
	return escape.ReplaceAllFunc(doc, func(found []byte) []byte {
		if half := escape.FindSubmatch(found)[1]; half != nil {
			return append([]byte(halfSurrogate), bytes.ToLower(half)...)
		}
		return found
	})
}

// parseJSON parses a valid document. Of several members with one name, the last counts.
func parseJSON(doc []byte) any {
	d := json.NewDecoder(bytes.NewReader(KeepHalves(doc)))
	d.UseNumber()
	var v any
	if err := d.Decode(&v); err != nil {
		return err.Error()
	}
	return v
}

func sameJSON(a, b []byte) bool {
	return identityOf(parseJSON(a), false) == identityOf(parseJSON(b), false)
}

// identityOf returns a text that is the same only for equal values.
func identityOf(v any, fold bool) string {
	switch v := v.(type) {
	case json.Number:
		return "number " + decimal(v.String())
	case string:
		if fold && !strings.Contains(v, halfSurrogate) {
			v = cases.Fold().String(v)
		}
		return strconv.Quote(v)
	case []any:
		all := "["
		for _, item := range v {
			all += identityOf(item, fold) + ","
		}
		return all + "]"
	case map[string]any:
		all := "{"
		for _, name := range slices.Sorted(maps.Keys(v)) {
			all += strconv.Quote(name) + ":" + identityOf(v[name], fold) + ","
		}
		return all + "}"
	}
	return fmt.Sprint(v)
}

// decimal returns a canonical form of a number: its digits without leading and trailing zeros, and
// a power of ten.
func decimal(number string) string {
	rest, negative := strings.CutPrefix(number, "-")
	mantissa, power, _ := strings.Cut(strings.ToLower(rest), "e")
	exponent := new(big.Int)
	if power != "" {
		exponent.SetString(power, 10)
	}
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimLeft(whole+fraction, "0")
	trimmed := strings.TrimRight(digits, "0")
	if trimmed == "" {
		return "0"
	}
	exponent.Add(exponent, big.NewInt(int64(len(digits)-len(trimmed)-len(fraction))))
	return fmt.Sprintf("%t %se%s", negative, trimmed, exponent)
}

// property returns the value that a constraint's property names: a member, or the target of a JSON
// pointer.
func property(v any, name string) (any, bool) {
	path := []string{name}
	if strings.HasPrefix(name, "/") {
		path = strings.Split(name[1:], "/")
		for i := range path {
			path[i] = strings.NewReplacer("~1", "/", "~0", "~").Replace(path[i])
		}
	}
	for _, token := range path {
		switch parent := v.(type) {
		case map[string]any:
			member, ok := parent[token]
			if !ok {
				return nil, false
			}
			v = member
		case []any:
			i, err := strconv.Atoi(token)
			if err != nil || i < 0 || i >= len(parent) || token != strconv.Itoa(i) {
				return nil, false
			}
			v = parent[i]
		default:
			return nil, false
		}
	}
	return v, true
}
