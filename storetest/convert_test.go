package storetest

import (
	"os"
	"reflect"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// setFields returns the names of a struct's fields that are not empty.
func setFields(v any) (names []string) {
	for field, value := range reflect.ValueOf(v).Fields() {
		isEmpty := value.IsZero() || value.Kind() == reflect.Map && value.Len() == 0
		if !isEmpty {
			names = append(names, field.Name)
		}
	}
	return names
}

// withOneField returns a value for each exported field of V, in which only that field is set.
func withOneField[V any](t *testing.T) (all []V) {
	for field := range reflect.TypeFor[V]().Fields() {
		if !field.IsExported() {
			continue
		}
		var v V
		switch value := reflect.ValueOf(&v).Elem().FieldByIndex(field.Index); value.Kind() {
		case reflect.Bool:
			value.SetBool(true)
		case reflect.Int:
			value.SetInt(1)
		case reflect.Func:
			value.Set(reflect.MakeFunc(field.Type, nil))
		case reflect.Slice:
			value.Set(reflect.MakeSlice(field.Type, 1, 1))
		case reflect.Map:
			value.Set(reflect.MakeMap(field.Type))
			value.SetMapIndex(reflect.Zero(field.Type.Key()), reflect.Zero(field.Type.Elem()))
		default:
			t.Fatalf("this test can't set %s", field.Name)
		}
		all = append(all, v)
	}
	return all
}

// A field that is lost on the way would only make the suite skip cases.
func TestEachFieldReachesTheCases(t *testing.T) {
	for _, h := range withOneField[Harness](t) {
		assert.Equal(t, setFields(h), setFields(h.private()))
	}
	for _, l := range withOneField[Ladder](t) {
		assert.Equal(t, setFields(l), setFields(l.private()))
	}
	assert.Nil(t, Harness{Endings: map[string]Ending{"forgotten": nil}}.private().Endings["forgotten"])
}

// Users choose cases by comparing their needs with the constants.
func TestCasesUseTheTextsOfThePublicNeeds(t *testing.T) {
	needsIn := func(file string) map[string]string {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		texts := map[string]string{}
		for _, found := range regexp.MustCompile(`(Need\w+) +Need = (.*)`).FindAllStringSubmatch(string(source), -1) {
			texts[found[1]] = found[2]
		}
		require.NotEmpty(t, texts, file)
		return texts
	}
	assert.Subset(t, needsIn("internal/suite/need.go"), needsIn("need.go"))
}
