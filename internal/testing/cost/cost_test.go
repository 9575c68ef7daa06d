package cost_test

import (
	"cmp"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/cost"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) {
	log.SetOutput(io.Discard) // warnings about schemas are still formatted, so they are measured
	os.Exit(reuse.Main(m))
}

var shop = countersign.Namespace{EventStore: "shop", Name: "main"}

// list joins n items with commas. Each has its index in place of @.
func list(n int, item string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = strings.ReplaceAll(item, "@", strconv.Itoa(i))
	}
	return strings.Join(items, ",")
}

func array(n int, item string) string  { return "[" + list(n, item) + "]" }
func object(n int, item string) string { return "{" + list(n, item) + "}" }

func nest(depth int, open, inner, end string) string {
	return strings.Repeat(open, depth) + inner + strings.Repeat(end, depth)
}

// batch returns as many copies of a text as fit a MiB and a request. Each has its index in place of §.
func batch(t *testing.T, text string) [][]byte {
	t.Helper()
	if !cost.IsMeasurable() {
		t.Skip("the race detector changes what is allocated")
	}
	require.LessOrEqual(t, len(text), cost.MiB)
	all := make([][]byte, min(cost.MiB/len(text), 1000))
	for i := range all {
		all[i] = []byte(strings.ReplaceAll(text, "§", strconv.FormatInt(int64(i), 36)))
	}
	return all
}

// measure checks the cost of a request, and returns its error, which must be a refusal.
func measure(t *testing.T, request func() error) (err error) {
	t.Helper()
	var verdict string
	allocated := cost.Check(t, cost.MiB, func() {
		err = request()
		verdict = fmt.Sprint(err)
	})
	t.Logf("%3d MiB: %s", allocated/cost.MiB, verdict[max(len(verdict)-70, 0):])
	if err != nil {
		require.ErrorIs(t, err, countersign.ErrRefused)
		require.NotContains(t, verdict, "panic")
	}
	return err
}

// register registers a MiB of schemas as triggers, which adds the search for compliance metadata, and as event types.
func register(t *testing.T, schema string) error {
	t.Helper()
	triggers := trigger.RegisterTriggers{EventStore: shop.EventStore}
	types := eventlog.RegisterEventTypes{EventStore: shop.EventStore}
	for i, text := range batch(t, schema) {
		triggers.Triggers = append(triggers.Triggers, trigger.Trigger{ID: strconv.Itoa(i), Schema: text})
		types.Types = append(types.Types, eventlog.EventType{ID: strconv.Itoa(i), Schema: text})
	}
	db := memory.New()
	return cmp.Or(
		measure(t, func() error { return errorOf(db.RegisterTriggers(t.Context(), triggers)) }),
		measure(t, func() error { return errorOf(db.RegisterEventTypes(t.Context(), types)) }),
	)
}

func errorOf[T any](_ T, err error) error { return err }

func TestCostOfSchemas(t *testing.T) {
	tier.Thorough(t)
	repeat := strings.Repeat
	pattern := func(source string) string { return `{"pattern":` + strconv.Quote(source) + `}` }
	var levels, optional, states []string
	for i := range 300 {
		levels = append(levels, `{"$ref":"#`+repeat("/const", i+1)+`"}`)
		optional = append(optional, string(rune(0x4E00+2*i))+"?")
	}
	for i := range 30 {
		states = append(states, fmt.Sprintf(`"%d":{"additionalProperties":{"$ref":"#/$defs/%d"}}`, i, i+1))
	}
	scopes := func(n int) string { // each subset of n resources is another scope
		return `"$id":"root","prefixItems":` + array(n, `{"$ref":"r@"}`) +
			`,"$defs":` + object(n, `"@":{"$id":"r@","$dynamicAnchor":"a@","prefixItems":[{"$ref":"root"},{"$dynamicRef":"#a@"}]}`)
	}
	later := func(keywords string) string {
		return `{"$schema":"https://json-schema.org/draft/2020-12/schema",` + keywords + `}`
	}
	longNames := `{"properties":{"` + repeat("~", 4000) + `":`
	for name, schema := range map[string]string{
		"deep errors":         nest(240, longNames, `{"required":`+array(15_000, "0")+`}`, "}}"),
		"deep compliance":     nest(240, longNames, `{"compliance":1}`, "}}"),
		"deep exponent":       nest(240, longNames, `{"minimum":1e99999}`, "}}"),
		"nested $defs":        nest(240, `{"$defs":{"a":`, `{"examples":`+array(15_000, "0")+`}`, "}}"),
		"nested constants":    `{"items":[` + strings.Join(levels, ",") + `],"const":` + nest(300, `{"const":`, `"`+repeat("x", 700_000)+`"`, "}") + `}`,
		"empty schemas":       `{"items":` + array(19_000, "{}") + `}`,
		"enums":               `{"enum":` + array(300, "@") + `}`,
		"required":            `{"required":` + array(1000, `"@"`) + `,"properties":{}}`,
		"dependencies":        `{"dependencies":` + object(5000, `"@":[]`) + `}`,
		"exponents":           `{"items":` + array(5000, `{"multipleOf":1e-999,"maxItems":1e999}`) + `}`,
		"long divisors":       `{"multipleOf":` + repeat("7", 1000) + `}`,
		"long base":           `{"$id":"x://h/` + repeat("a", 2000) + `%2f/","title":"` + repeat(",", 800_000) + `","items":` + array(9000, `{"$id":"@"}`) + `}`,
		"hidden nesting":      pattern(nest(9000, `(?:[^])]`, "", ")")),
		"nested classes":      pattern("§" + nest(300, "(?:", `\pL`, "|1)")),
		"base of refs":        `{"$id":"x://h/` + repeat("a", 2000) + ` /","$defs":` + object(6000, `"@":{}`) + `,"items":` + array(6000, `{"$ref":"#/$defs/@"}`) + `}`,
		"long reference":      `{"$ref":"` + repeat("ü", 250_000) + "#" + repeat("/", 500_000) + `"}`,
		"hidden reference":    `{"prefixItems":[{"$ref":"#` + repeat("/", 1_000_000) + `"}]}`,
		"many states":         `{"additionalProperties":{"$ref":"#"},"properties":{"a":{"allOf":[{"$ref":"#"},{"$ref":"#/$defs/0"}]}},"$defs":{` + strings.Join(states, ",") + `,"30":{}}}`,
		"long pattern":        pattern(repeat(".", 1_000_000)),
		"long literal":        pattern(repeat("a", 1_000_000)),
		"operators":           pattern("§" + repeat("a.", 4000)),
		"stars":               pattern("§a{999}" + repeat("ab*", 2000)),
		"repetitions":         pattern("§" + repeat("a{0,999}", 4)),
		"classes":             pattern("§" + repeat(`\pL`, 100)),
		"merged classes":      pattern("§(?i)[" + repeat(`\p{Ll}\PC`, 200) + "]"),
		"folded ranges":       pattern("§(?i)" + repeat(`[B-\x{2000}]`, 50)),
		"nested groups":       pattern("§" + nest(300, "(?:", repeat(".", 1000), ".)")),
		"common prefixes":     pattern("§" + strings.ReplaceAll(list(900, "@x"), ",", "|")),
		"one-pass programs":   pattern("^§" + strings.Join(optional, "") + "$"),
		"lookarounds":         pattern("§" + repeat("(?=a)", 800)),
		"nested lookarounds":  pattern("§" + nest(300, "(?!", "a{999}", ")")),
		"dynamic scopes":      later(scopes(14)),
		"copied keywords":     later(scopes(8) + `,"` + repeat("k", 900_000) + `":0`),
		"long dynamic anchor": later(`"$anchor":"a","$dynamicAnchor":"` + repeat("b", 500_000) + `","prefixItems":` + array(1000, `{"$dynamicRef":"#a"}`)),
		"dynamic names":       later(`"prefixItems":` + array(3000, `{"$id":"@","$dynamicAnchor":"a@","items":{"$dynamicRef":"#a@"}}`)),
		"long anchors":        later(`"$id":"x://h/` + repeat("a", 2000) + `","prefixItems":` + array(9000, `{"$anchor":"a@"}`)),
		"refs with siblings":  later(`"$defs":{"a":{}},"prefixItems":` + array(4000, `{"$ref":"#/$defs/a","$dynamicRef":"#/$defs/a","minimum":0}`)),
		"translations":        later(`"dependentSchemas":` + object(1000, `"@":{}`) + `,"unevaluatedItems":false`),
		"small translations":  later(`"items":{}`),
		"unknown keywords":    object(150, `"@":0`),
		"deep warnings":       nest(240, longNames, object(5000, `"@":0`), "}}"),
		"discriminators":      `{"anyOf":` + array(300, `{"required":["a"],"properties":{"a":{"enum":[@,"@"]},"b@":{"$ref":"#"},"c":{"$ref":"#"}}}`) + `}`,
		"captures":            `{"properties":{"` + repeat("a", 99) + `":{}},"patternProperties":{"` + repeat("(a?)", 3000) + `b":{}}}`,
	} {
		t.Run(name, func(t *testing.T) { _ = register(t, schema) })
	}
}

func TestOrdinarySchemasFitTheLimits(t *testing.T) {
	require.NoError(t, register(t, `{"pattern":"`+strings.Repeat("(?:ab|c)", 1000)+`"}`))
	for _, property := range []string{
		`{"type":"string"}`, `{"$ref":"#/definitions/id"}`, `{"type":"string","pattern":"^[\\p{L} ]{1,20}$"}`,
	} {
		require.NoError(t, register(t, `{"$id":"https://example.com/schemas/§.json","definitions":{"id":{"pattern":"^§-[a-z0-9]{1,32}$"}},"properties":`+
			object(40, `"field@":`+property)+`}`))
	}
}

func appendAll(t *testing.T, db *memory.Store, docs [][]byte) error {
	req := eventlog.AppendEvents{Sequence: eventlog.Log(shop)}
	for i, doc := range docs {
		req.Events = append(req.Events, eventlog.Event{Type: "t", Source: strconv.Itoa(i), Content: doc})
	}
	return errorOf(db.AppendEvents(t.Context(), req))
}

func recordAll(t *testing.T, db *memory.Store, docs [][]byte) error {
	req := occurrence.RecordOccurrences{Scope: countersign.Scope{EventStore: shop.EventStore, Namespace: shop.Name}}
	for i, doc := range docs {
		req.Records = append(req.Records, occurrence.Record{Trigger: "t", IdempotencyID: strconv.Itoa(i), Payload: doc})
	}
	results, err := db.RecordOccurrences(t.Context(), req)
	require.NoError(t, err)
	return results[len(results)-1].Err
}

// storeWith returns a store with the event type and the trigger "t".
func storeWith(t *testing.T, schema string) *memory.Store {
	db := memory.New()
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: []eventlog.EventType{{ID: "t", Schema: []byte(schema)}}})
	require.NoError(t, err)
	_, err = db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: shop.EventStore, Triggers: []trigger.Trigger{{ID: "t", Schema: []byte(schema)}}})
	require.NoError(t, err)
	return db
}

func TestCostOfDocuments(t *testing.T) {
	tier.Thorough(t)
	const onlyStrings = `{"additionalProperties":{"$ref":"#"},"items":{"type":"string"}}`
	name := func(n int) string { return `{"` + strings.Repeat("~", n) + `":` }
	for title, c := range map[string]struct {
		schema, doc string
		valid       bool
	}{
		"deep and ambiguous":  {onlyStrings, nest(510, name(2000), array(200, "1e400"), "}"), false},
		"small and ambiguous": {onlyStrings, nest(1, name(400), array(100, "1e400"), "}"), false},
		"repeated names":      {`false`, object(200, `"":0`), false},
		"deep and wrong":      {onlyStrings, nest(510, name(2000), array(2000, "0"), "}"), false},
		"small and wrong":     {onlyStrings, nest(100, name(0), array(250, "0"), "}"), false},
		"missing members":     {`{"required":` + array(1000, `"`+strings.Repeat("n", 190)+`@"`) + `}`, "{}", false},
		"too wide":            {`true`, array(524_000, "0"), false},
		"long exponent":       {`true`, "1e" + strings.Repeat("9", 1_000_000), false},
		"wide":                {`true`, array(170_000, "0"), true},
		"many wide ones":      {`true`, array(520, "0"), true},
		"escaped names":       {`{"not":{"const":0}}`, object(80_000, `"\n@":0`), true},
		"exponents":           {`{"items":{"minimum":1e-999,"multipleOf":1e-999}}`, array(170, "1e300"), true},
		"unevaluated":         {`{"$schema":"https://json-schema.org/draft/2020-12/schema","allOf":[` + nest(60, `{"unevaluatedItems":true,"allOf":[`, "{}", "]}") + `]}`, array(170_000, "0"), true},
		"lookarounds":         {`{"pattern":"` + strings.Repeat("(?=)", 4) + `"}`, `"` + strings.Repeat("x", 1_000_000) + `"`, true},
		"unique":              {`{"allOf":` + array(5, `{"uniqueItems":true}`) + `}`, array(150_000, "@"), true},
	} {
		t.Run(title, func(t *testing.T) {
			docs := batch(t, c.doc)
			db := storeWith(t, c.schema)
			require.Equal(t, c.valid, measure(t, func() error { return appendAll(t, db, docs) }) == nil)
			require.Equal(t, c.valid, measure(t, func() error { return recordAll(t, db, docs) }) == nil)
		})
	}
}

func TestCostOfConstraints(t *testing.T) {
	for name, c := range map[string]struct {
		constraints     int
		properties, doc string
	}{
		"many strings": {3, "a,/a", `{"a":` + array(190_000, `"Ä"`) + `}`},
		"large value":  {40, "a", `{"a":"` + strings.Repeat("A", 1_000_000) + `"}`},
		"long paths":   {100, list(20, strings.Repeat("/", 500)+"@"), "{}"},
	} {
		t.Run(name, func(t *testing.T) {
			docs := batch(t, c.doc)
			db := storeWith(t, "true")
			req := eventlog.RegisterConstraints{EventStore: shop.EventStore}
			for i := range c.constraints {
				req.Constraints = append(req.Constraints, eventlog.Constraint{
					Name: strconv.Itoa(i), Kind: eventlog.UniqueValue, IgnoreCase: true,
					Covers: []eventlog.Covered{{Type: "t", Properties: strings.Split(c.properties, ",")}},
				})
			}
			require.NoError(t, measure(t, func() error { return errorOf(db.RegisterConstraints(t.Context(), req)) }))
			require.NoError(t, measure(t, func() error { return appendAll(t, db, docs[:1]) }))
		})
	}
}
