package engine_test

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/store/engine"
)

// Every backend embeds these types. So an exported method or field is public for ever, even though an internal package declares it.
// Lines of the golden file are never changed or removed.
func TestDomainsKeepTheirMethods(t *testing.T) {
	domains := map[string]reflect.Type{
		"Acts":         reflect.TypeFor[engine.Acts](),
		"AnswerReader": reflect.TypeFor[engine.AnswerReader](),
		"Answers":      reflect.TypeFor[engine.Answers](),
		"Events":       reflect.TypeFor[engine.Events](),
		"Keys":         reflect.TypeFor[engine.Keys](),
		"Ledger":       reflect.TypeFor[engine.Ledger](),
		"Owners":       reflect.TypeFor[engine.Owners](),
		"Projections":  reflect.TypeFor[engine.Projections](),
		"Queues":       reflect.TypeFor[engine.Queues](),
		"Relays":       reflect.TypeFor[engine.Relays](),
		"Retention":    reflect.TypeFor[engine.Retention](),
	}
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(domains)) {
		domain := domains[name]
		fmt.Fprintf(&text, "%s comparable=%t\n", name, domain.Comparable())
		for _, field := range reflect.VisibleFields(domain) {
			if field.IsExported() {
				fmt.Fprintf(&text, "\tfield %s %s\n", field.Name, field.Type)
			}
		}
		for method, bound := range reflect.New(domain).Methods() {
			fmt.Fprintf(&text, "\t%s %s\n", method.Name, bound.Type())
		}
	}
	requireGolden(t, "testdata/methods.golden", text.String())
}
