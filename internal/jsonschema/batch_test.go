package jsonschema_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/testing/cost"
)

func arrayOf(n int, item string) string { return "[" + strings.Repeat(item+",", n-1) + item + "]" }

func TestKeywordsAllocateNothingForAVisit(t *testing.T) {
	if !cost.IsMeasurable() {
		t.Skip("the race detector changes what is allocated")
	}
	var names []string
	for i := range 300 {
		names = append(names, fmt.Sprint(i))
	}
	long := strings.Repeat("ü", 40)
	doc := []byte(`[1e999,7.5,` + strings.Repeat("3", 990) + `.0,"` + long + `","\n::","2020-02-30T00:00:00Z",[{"\n":1},{"\n":1}],{"\n` + long + `":1,"b":2}]`)
	for _, keywords := range []string{
		`"type":["integer","null"]`, `"maximum":1e-999`, `"multipleOf":0.7`, `"multipleOf":` + strings.Repeat("7", 900), `"minLength":999`,
		`"pattern":"^(x)$"`, `"format":"date-time"`, `"format":"ipv4"`, `"format":"ipv6"`, `"format":"json-pointer"`, `"uniqueItems":true`,
		`"minItems":999`, `"const":0`, `"propertyNames":{"enum":["x"]}`, `"required":["` + strings.Join(names, `","`) + `"]`,
		`"dependencies":{"b":["c"]}`, `"patternProperties":{"b":false}`, `"oneOf":[{},{}]`,
	} {
		const visits = 50
		s := compile(t, `{"items":{"allOf":`+arrayOf(visits, `{"anyOf":[{`+keywords+`},true]}`)+`}}`)
		allocations := testing.AllocsPerRun(10, func() {
			_, err := s.Validate(doc)
			require.NoError(t, err)
		})
		assert.Less(t, allocations, float64(visits), shorten(keywords))
	}
}

func TestBatchSharesStepsButSparesCheapDocuments(t *testing.T) {
	// A long dependency counts many steps, and takes little time.
	schema := compile(t, `{"dependencies":{"`+strings.Repeat("n", 900_000)+`":[]}}`)
	expensive := []byte("{" + strings.Repeat(`"a":0,`, 100) + `"a":0}`)
	bound := new(jsonschema.Batch).Bind(schema)
	for range 4 {
		_, err := bound.Validate(expensive)
		require.NoError(t, err)
	}
	_, err := bound.Validate(expensive)
	assert.Equal(t, &jsonschema.WorkError{InBatch: true}, err)
	problems(t, bound, `{}`)
	problems(t, schema, string(expensive))
}

func TestBatchListsTheFirstProblemOfEachDocument(t *testing.T) {
	bound := new(jsonschema.Batch).Bind(compile(t, `{"items":false}`))
	doc := arrayOf(jsonschema.MaxProblems, "0")
	for range 10 {
		found, err := bound.Validate([]byte(doc))
		require.NoError(t, err)
		require.Len(t, found, jsonschema.MaxProblems)
	}
	problems(t, bound, doc, "/0 false")
}

func TestLoaderTakesWhatIsTooExpensiveToRegister(t *testing.T) {
	schema := `{"pattern":"^a` + strings.Repeat("()", 2000) + `$"}`
	assert.Contains(t, refused(t, schema).Reason, "memory")
	s, err := new(jsonschema.Loader).Load([]byte(schema))
	require.NoError(t, err)
	problems(t, s, `"a"`)
	problems(t, s, `"b"`, " pattern")
}
