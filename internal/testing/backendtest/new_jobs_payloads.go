package backendtest

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The parts of payloads. They have no number of 16 or 17 digits that a float would change, because SQLite can't judge those.
var (
	someScalars = strings.Fields(`null true 0 -0 -0.0 0e999 1.50 1E2 1e+23 1e-7 0.30000000000000004 1.7976931348623157e308 2.2250738585072014e-308
		1.0000000000000000000000 100000000000000000000000 9007199254740993 -9223372036854775808 18446744073709551615 {} []
		-9223372036854775809 18446744073709551616 0.1234567890123456789 1e309 -1e309 1e-400`)
	someStrings = strings.Fields(`"" "a" "\u0061" "A" "ü" "£" "\u00a3" "a:b" ":" "," "[" "}" "a.b" "\"" "\\" "\\\"" "\":" "\/" "\n" "1e999" "0.1234567890123456789"
		"\u0000" "\u0000a" "\u0000b" "\\u0000" "\ufffd" "\uffff" "\ud83d\ude00" "😀" "\\ud800" "\ud800" "\udc00" "\ud800\u0061" "\u0000\ud800" "\ufffd\ud800"`)
	someMistakes = []string{
		"", " ", "01", "1.", ".5", "+1", "-", "1e", "0x10", "NaN", "Infinity", "True", "'a'", `"a`, `"\x41"`, `"\u12"`, `"\'"`, "\"\n\"", "\"\t\"",
		"[1,]", `{"a":1,}`, "{a:1}", "1 2", "1 // one", "\ufeff1", "\v1", "\u00a01",
	}
)

// Payloads returns payloads that meet each rule and break it, always the same.
func Payloads() []string {
	nested := func(open, end string, depth int) string {
		return strings.Repeat(open, depth) + "1" + strings.Repeat(end, depth)
	}
	all := []string{
		nested("[", "]", jsonvalue.MaxDepth), nested("[", "]", jsonvalue.MaxDepth+1), nested("[", "]", 3000),
		nested(`{"a.b[":`, "}", jsonvalue.MaxDepth), nested(`{"a":`, "}", jsonvalue.MaxDepth+1),
		strings.Repeat("[", jsonvalue.MaxDepth+1) + strings.Repeat("]", jsonvalue.MaxDepth+1),
		`{"` + strings.Repeat(".[", 1000) + `": [[]]}`,
		`{"\u0000": 1, "\uffff": 2, "\ue000": 3}`,
	}
	for _, parts := range [][]string{someScalars, someStrings, someMistakes} {
		all = append(all, parts...)
	}
	count := 300
	if tier.IsThorough() {
		count = 5_000
	}
	random := rand.New(rand.NewPCG(1, 1))
	for range count {
		all = append(all, randomPayload(random, 3))
	}
	return all
}

func randomPayload(random *rand.Rand, depth int) string {
	pick := func(parts []string) string { return parts[random.IntN(len(parts))] }
	switch choice := random.IntN(40); {
	case choice == 0:
		return pick(someMistakes)
	case depth > 0 && choice < 12*depth:
		members := make([]string, random.IntN(4))
		brackets := pick([]string{"[%s]", "{%s}", "{ %s\r\n}"})
		for i := range members {
			members[i] = randomPayload(random, depth-1)
			if brackets[0] == '{' {
				members[i] = pick(someStrings) + pick([]string{":", " :\t"}) + members[i]
			}
		}
		return fmt.Sprintf(brackets, strings.Join(members, pick([]string{",", ", "})))
	case choice%3 == 0:
		return pick(someScalars)
	case choice%3 == 1:
		return strconv.FormatFloat(randomFloat(random), 'g', -1, 64)
	}
	return pick(someStrings)
}

func randomFloat(random *rand.Rand) float64 {
	return random.NormFloat64() * math.Pow10(random.IntN(60)-30)
}

// IsPayload reports whether new_jobs takes a payload: Go code can record it, and all its numbers fit 64 bits.
func IsPayload(payload string) bool {
	record := occurrence.Record{Trigger: "kind", IdempotencyID: "id", Payload: []byte(payload)}
	var tree jsonvalue.Tree
	if record.Check() != nil || tree.Parse(record.Payload, jsonvalue.Limits{Values: jsonschema.MaxValues}) != nil {
		return false
	}
	for _, node := range tree.Nodes {
		if node.Kind == jsonvalue.Number && !jsonvalue.Fits64Bits(tree.Doc[node.Start:node.End]) {
			return false
		}
	}
	return true
}

// longFraction finds the one of someScalars that Postgres rounds, outside of strings.
var longFraction = regexp.MustCompile(`(^|[^"])0\.1234567890123456789`)

func (n NewJobs) insertEachPayload(t *testing.T) {
	insert, err := n.SQL.PrepareContext(t.Context(), n.in("INSERT INTO {table} (kind, payload) VALUES ('any payload', $1)"))
	require.NoError(t, err)
	defer func() { require.NoError(t, insert.Close()) }()
	longest := `"` + strings.Repeat("ü", occurrence.MaxPayloadBytes/2-1) + `"`
	fullest := "[0" + strings.Repeat(",0", jsonschema.MaxValues-2) + "]"
	payloads := append(Payloads(), longest, longest+" ", "["+fullest+"]")
	if tier.IsThorough() {
		payloads = append(payloads, fullest)
	}
	var accepted, recorded []string
	for _, payload := range payloads {
		_, err := insert.ExecContext(t.Context(), payload)
		if n.isPostgres() {
			payload = longFraction.ReplaceAllString(payload, "${1}0.12345678901234568")
		}
		assert.Equal(t, IsPayload(payload), err == nil, "%.200s: %v", payload, err)
		if err == nil {
			accepted = append(accepted, payload)
		}
	}
	require.Empty(t, n.Take(t))
	for _, job := range n.Jobs(t, "any payload") {
		recorded = append(recorded, string(job.Payload))
	}
	assert.Equal(t, accepted, recorded)
}

func (n NewJobs) insertAwkwardPayloads(t *testing.T) {
	tier.Thorough(t)
	for _, payload := range AwkwardPayloads(occurrence.MaxPayloadBytes) {
		n.Exec(t, "INSERT INTO {table} (kind, payload) VALUES ('awkward', $1)", payload)
	}
	assert.Empty(t, n.Take(t))
}

// insertFloats lets the database write the JSON of floats, as in a trigger of the user's.
func (n NewJobs) insertFloats(t *testing.T) {
	count := 100
	if tier.IsThorough() {
		count = 5_000
	}
	array := "json_array($1)"
	if n.isPostgres() {
		array = "jsonb_build_array($1::float8)"
	}
	insert, err := n.SQL.PrepareContext(t.Context(), n.in("INSERT INTO {table} (kind, payload) VALUES ('floats', "+array+")"))
	require.NoError(t, err)
	defer func() { require.NoError(t, insert.Close()) }()
	random := rand.New(rand.NewPCG(1, 1))
	floats := []float64{1e23, 1.0 / 3}
	for len(floats) < count {
		floats = append(floats, randomFloat(random))
	}
	for _, f := range floats {
		_, err := insert.ExecContext(t.Context(), f)
		require.NoError(t, err, f)
	}
	require.Empty(t, n.Take(t))
	jobs := n.Jobs(t, "floats")
	require.Len(t, jobs, len(floats))
	for i, job := range jobs {
		var got [1]float64
		require.NoError(t, json.Unmarshal(job.Payload, &got))
		assert.InEpsilon(t, floats[i], got[0], 1e-10) // a database can be old, or set to write fewer digits
	}
}

// AwkwardPayloads returns valid payloads of about the given size, on which a careless check takes quadratic time or memory.
func AwkwardPayloads(size int) map[string]string {
	list := func(element string, size int) string {
		return "[" + strings.Repeat(element+",", size/(len(element)+1)-4) + element + "]"
	}
	var members strings.Builder
	for i := 0; members.Len() < size-100; i++ {
		fmt.Fprintf(&members, `"%d":1e1,`, i)
	}
	const depth = jsonvalue.MaxDepth - 1
	return map[string]string{
		"arrays under a long name": `{"` + strings.Repeat("n", size/2) + `":` + list("[]", size/2) + "}",
		"members":                  "{" + members.String() + `"":0}`,
		"escapes":                  list(`"ü\"\\"`, size),
		"large numbers":            `{"a":0,"b":` + list("1e308", size) + "}",
		"long zeros":               `{"a":0,"b":` + list("0e-999", size) + "}",
		"deep and wide":            strings.Repeat(`{"a":`, depth) + list("12345", size-6*depth) + strings.Repeat("}", depth),
	}
}
