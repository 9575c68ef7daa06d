package durable_test

import (
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// An eventGenerator makes random types and values.
type eventGenerator struct{ *rand.Rand }

func oneOf[T any](g eventGenerator, choices ...T) T { return choices[g.IntN(len(choices))] }

type halfPrivate struct{ Shown, hidden int }

// leafValues have the types that package reflect can't make. Those of one type stand together.
var leafValues = [][]any{
	{false, true},
	{"", "0", "text"},
	{int64(0), int64(-7), int64(1 << 53), int64(1<<53 + 1)},
	{uint64(1), uint64(1<<64 - 1)},
	{0.0, 0.5, 1e100},
	{json.Number("0"), json.Number("0.0"), json.Number("2.50"), json.Number("700000000000000123")},
	{time.Time{}, time.Unix(1e9, 5).In(time.FixedZone("", 3600))},
	{voided{}},
	{opaqueMoney{}, opaqueMoney{5}},
	{halfPrivate{1, 0}, halfPrivate{1, 2}},
	{starless{}, starless{5}},
	{misspelt{"Bonn", ""}, misspelt{"Bonn", "53111"}},
	{unscanned{0, "EUR"}, unscanned{5, "EUR"}},
	{firstOnly{1}, firstOnly{1, 2}},
	{tags{}, tags{"b", "a"}},
	{payments{{5}, {0}}},
}

func (g eventGenerator) newType(depth int) reflect.Type {
	if depth > 0 {
		switch g.IntN(8) {
		case 0:
			return reflect.PointerTo(g.newType(depth - 1))
		case 1:
			return reflect.SliceOf(g.newType(depth - 1))
		case 2:
			return reflect.ArrayOf(2, g.newType(depth-1))
		case 3:
			return reflect.MapOf(oneOf(g, reflect.TypeFor[string](), reflect.TypeFor[int64]()), g.newType(depth-1))
		case 4:
			return g.newStruct(depth - 1)
		case 5:
			return reflect.TypeFor[any]()
		}
	}
	return reflect.TypeOf(oneOf(g, leafValues...)[0])
}

func (g eventGenerator) newStruct(depth int) reflect.Type {
	fields := make([]reflect.StructField, 1+g.IntN(3))
	for i := range fields {
		fields[i] = reflect.StructField{Name: fmt.Sprint("F", i), Type: g.newType(depth)}
		fields[i].Tag = oneOf[reflect.StructTag](g, "", "", `json:",omitempty"`, `json:",omitzero"`, `json:"-"`)
		if fields[i].Type == reflect.TypeFor[string]() {
			fields[i].Tag = `json:"same"` // package json drops two fields with one name
		}
	}
	return reflect.StructOf(fields)
}

func (g eventGenerator) newValue(t reflect.Type) reflect.Value {
	for _, values := range leafValues {
		if reflect.TypeOf(values[0]) == t {
			return reflect.ValueOf(oneOf(g, values...))
		}
	}
	v := reflect.New(t).Elem()
	for i := range g.IntN(4) {
		switch t.Kind() {
		case reflect.Pointer:
			v.Set(reflect.New(t.Elem()))
			v.Elem().Set(g.newValue(t.Elem()))
		case reflect.Interface:
			v.Set(g.newValue(g.newType(1)))
		case reflect.Slice:
			v.Set(reflect.Append(v, g.newValue(t.Elem())))
		case reflect.Array:
			v.Index(i % 2).Set(g.newValue(t.Elem()))
		case reflect.Map:
			if v.IsNil() {
				v.Set(reflect.MakeMap(t))
			}
			v.SetMapIndex(g.newValue(t.Key()), g.newValue(t.Elem()))
		default:
			field := v.Field(i % t.NumField())
			field.Set(g.newValue(field.Type()))
		}
	}
	return v
}

// contentOf lists the type of each struct in a value, and each exact number and text that is not empty, with its path.
// Two events are equal in the sense of loss.go if their lists have the same entries.
func contentOf(path string, v reflect.Value) (content []string) {
	exact := new(big.Rat)
	switch {
	case !v.IsValid():
	case v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface:
		return contentOf(path, v.Elem())
	case v.Type() == reflect.TypeFor[time.Time]():
		if !v.IsZero() {
			return []string{fmt.Sprint(path, " time ", v.Interface().(time.Time).UTC())}
		}
	case v.Kind() == reflect.Struct:
		content = []string{path + " " + v.Type().String()}
		for field, value := range v.Fields() {
			if field.Tag != `json:"-"` {
				content = append(content, contentOf(path+"."+field.Name, value)...)
			}
		}
	case v.Kind() == reflect.Map:
		for key, value := range v.Seq2() {
			content = append(content, contentOf(fmt.Sprint(path, "/", key), value)...)
		}
	case v.Kind() == reflect.Slice || v.Kind() == reflect.Array:
		for i := range v.Len() {
			content = append(content, contentOf(path+"[]", v.Index(i))...)
		}
	case v.IsZero():
	case v.CanFloat():
		exact.SetFloat64(v.Float())
	case v.CanInt() || v.CanUint() || v.Type() == reflect.TypeFor[json.Number]():
		exact.SetString(fmt.Sprint(v))
	default:
		return []string{fmt.Sprint(path, " ", v)}
	}
	if exact.Sign() != 0 {
		return []string{path + " " + exact.String()}
	}
	slices.Sort(content)
	return content
}

// checkStoredWhole checks one event on one machine, and reports whether package json gives the event back equal.
func checkStoredWhole[E any](t *testing.T, name string, mode durable.Mode, event E, codecs ...durable.Codec) bool {
	sent := contentOf("", reflect.ValueOf(event))
	data, err := json.Marshal(event)
	require.NoError(t, err)
	back := reflect.New(reflect.TypeOf(event))
	require.NoError(t, json.Unmarshal(data, back.Interface()))
	name = fmt.Sprintf("%s: %#v as %s", name, event, data)

	log := captureWarnings(t)
	m := recorder[E](codecs...)
	m.Mode = mode
	host := durable.NewHost(memory.New(), m, creating)
	err = tell(t, host, "1", event)
	if !slices.Equal(sent, contentOf("", back)) {
		if log.Len() == 0 {
			require.ErrorIs(t, err, countersign.ErrMalformed, name)
		}
		return false
	}
	require.NoError(t, err, name)
	require.Empty(t, log.String(), name)
	state, _, err := host.State(t.Context(), "o")
	require.NoError(t, err, name)
	require.Equal(t, sent, contentOf("", reflect.ValueOf(state[0])), name)
	return true
}

// A machine's Event is fixed when it is compiled, so a generated type reaches a struct only through its interfaces.
type staticEvent struct {
	Data    any
	Body    map[string]any
	Amounts []starless
	Private *halfPrivate
	Tags    tags
}

func TestEventIsRefusedOrLoggedExactlyIfItLosesData(t *testing.T) {
	tier.Slow(t)
	seeds := 1000
	if tier.IsThorough() {
		seeds = 20_000
	}
	outcomes := map[bool]int{}
	for seed := range seeds {
		g := eventGenerator{rand.New(rand.NewPCG(uint64(seed), 0))}
		name := fmt.Sprint("seed ", seed)
		mode := oneOf(g, durable.EventHistory, durable.Snapshot)
		var event Event = g.newValue(g.newStruct(3)).Interface()
		codec := durable.Types(2, map[string]Event{"it": event})
		outcomes[checkStoredWhole(t, name, mode, event, codec)]++

		var static staticEvent
		field := reflect.ValueOf(&static).Elem().Field(g.IntN(5))
		field.Set(g.newValue(field.Type()))
		checkStoredWhole(t, name+", a struct under Types", mode, static, codec)
		checkStoredWhole(t, name+", the default codec", mode, static)
	}
	require.Greater(t, min(outcomes[true], outcomes[false]), seeds/10, "the generator must reach both outcomes")
}
