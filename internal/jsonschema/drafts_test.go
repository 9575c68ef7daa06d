package jsonschema_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/jsonschema"
)

// docs has the problems of documents, each as pointer and keyword.
type docs map[string][]string

var laterCases = map[string]struct {
	draft, keywords string
	docs            docs
}{
	"a tuple": {inDraft2020, `"prefixItems":[{"type":"number"}],"items":false`,
		docs{`[1]`: nil, `["a",2]`: {"/0 type", "/1 items"}}},
	"a tuple of 2019-09": {inDraft2019, `"items":[{"type":"number"}],"additionalItems":false,"prefixItems":[false]`,
		docs{`[1]`: nil, `[1,2]`: {"/1 additionalItems"}}},
	"keywords next to a reference": {inDraft2020, `"$ref":"#/$defs/a","allOf":[{"multipleOf":2}],"maximum":5,"$defs":{"a":{"minimum":2}}`,
		docs{`4`: nil, `0`: {" minimum"}, `7`: {" maximum", " multipleOf"}}},
	"an id next to a reference": {inDraft2019, `"items":{"$id":"a/","$ref":"b"},"$defs":{"x":{"$id":"a/b","type":"null"},"y":{"$id":"b"}}`,
		docs{`[null]`: nil, `[1]`: {"/0 type"}}},
	"anchors belong to their resource": {inDraft2020, `"$ref":"r#a","$defs":{"x":{"$anchor":"a"},"y":{"$id":"r","$defs":{"z":{"$anchor":"a","type":"null"}}}}`,
		docs{`null`: nil, `1`: {" type"}}},
	"a schema under an unknown keyword has the base of its place": {inDraft2020, `"$ref":"r#/x","$defs":{"a":{},"r":{"$id":"r","x":{"$ref":"#/$defs/a"},"$defs":{"a":{"type":"null"}}}}`,
		docs{`null`: nil, `1`: {" type"}}},
	"dependent keywords": {inDraft2019, `"dependentRequired":{"a":["b"]},"dependentSchemas":{"a":{"maxProperties":2}},"dependencies":{"c":["a"]}`,
		docs{`{"a":1,"b":1}`: nil, `{"a":1,"c":1,"d":1}`: {" dependentRequired", " maxProperties"}, `{"c":1}`: {" dependencies"}}},
	"counted elements": {inDraft2020, `"contains":{"const":1},"minContains":2,"maxContains":3`,
		docs{`[1,0,1]`: nil, `[1,0]`: {" minContains"}, `[1,1,1,1]`: {" maxContains"}}},
	"optional elements":     {inDraft2020, `"contains":false,"minContains":0`, docs{`[]`: nil, `[1]`: nil}},
	"formats only describe": {inDraft2020, `"format":"date"`, docs{`"a"`: nil}},
	"an empty enum":         {inDraft2020, `"enum":[]`, docs{`1`: {" enum"}}},
	"exact numbers": {inDraft2020, `"unevaluatedItems":{"maximum":9007199254740992}`,
		docs{`[9007199254740992]`: nil, `[9007199254740993]`: {"/0 maximum"}}},
	"members that other schemas evaluate": {inDraft2020, `"$ref":"#/$defs/a","patternProperties":{"^p":true},"unevaluatedProperties":false,"$defs":{"a":{"properties":{"a":{"type":"number"}}}}`,
		docs{`{"a":1,"p1":1}`: nil, `{"a":1,"a":2,"x":1,"p":1}`: {"/x unevaluatedProperties"}, `{"a":""}`: {"/a type"}}},
	"each matching alternative evaluates": {inDraft2020, `"anyOf":[{"properties":{"a":true}},{"properties":{"b":{"const":1}}}],"unevaluatedProperties":false`,
		docs{`{"a":1,"b":1}`: nil, `{"a":1,"b":2}`: {"/b unevaluatedProperties"}}},
	"a failed alternative evaluates nothing": {inDraft2020, `"anyOf":[true,{"properties":{"a":true},"required":["b"]}],"unevaluatedProperties":false`,
		docs{`{"a":1}`: {"/a unevaluatedProperties"}}},
	"if evaluates, and not does not": {inDraft2019, `"if":{"properties":{"a":{"const":1}}},"not":{"not":{"properties":{"b":true}}},"unevaluatedProperties":false`,
		docs{`{"a":1}`: nil, `{"a":2}`: {"/a unevaluatedProperties"}, `{"b":1}`: {"/b unevaluatedProperties"}}},
	"a schema does not see its neighbours": {inDraft2020, `"properties":{"a":true},"allOf":[{"properties":{"a":true}},{"unevaluatedProperties":false}]`,
		docs{`{}`: nil, `{"a":1}`: {"/a unevaluatedProperties"}}},
	"an inner unevaluated evaluates all": {inDraft2020, `"allOf":[{"unevaluatedItems":{"type":"null"}}],"unevaluatedItems":false`,
		docs{`[null]`: nil, `[1]`: {"/0 type"}}},
	"contains evaluates": {inDraft2020, `"prefixItems":[true],"contains":{"const":1},"unevaluatedItems":false`,
		docs{`[0,1,1]`: nil, `[0` + strings.Repeat(",1", 69) + `,2,1]`: {"/70 unevaluatedItems"}}},
	"contains of 2019-09 does not": {inDraft2019, `"contains":{"const":1},"unevaluatedItems":false`, docs{`[1]`: {"/0 unevaluatedItems"}}},
	"a generic list": {inDraft2020, `"properties":{"n":{"$id":"n","$ref":"list","$defs":{"t":{"$dynamicAnchor":"t","type":"number"}}},
		"s":{"$id":"s","$ref":"list","$defs":{"t":{"$dynamicAnchor":"t","type":"string"}}},"any":{"$ref":"list"}},
		"$defs":{"list":{"$id":"list","items":{"$dynamicRef":"#t"},"$defs":{"t":{"$dynamicAnchor":"t"}}}}`,
		docs{`{"n":[1],"s":[""],"any":[null]}`: nil, `{"n":[""],"s":[1]}`: {"/n/0 type", "/s/0 type"}}},
	"a dynamic reference to a plain anchor": {inDraft2020, `"$dynamicAnchor":"t","type":"array","items":{"$id":"r","$dynamicRef":"#t","$defs":{"t":{"$anchor":"t","type":"null"}}}`,
		docs{`[null]`: nil, `[[]]`: {"/0 type"}}},
	"an extended tree": {inDraft2019, `"$recursiveAnchor":true,"$ref":"tree","unevaluatedProperties":false,
		"$defs":{"tree":{"$id":"tree","$recursiveAnchor":true,"properties":{"next":{"$recursiveRef":"#"}}}}`,
		docs{`{"next":{}}`: nil, `{"next":{"x":1}}`: {"/next/x unevaluatedProperties"}}},
}

func TestKeywordsOfLaterDrafts(t *testing.T) {
	for name, c := range laterCases {
		t.Run(name, func(t *testing.T) {
			f := store(t, `{`+c.draft+`,`+c.keywords+`}`)
			for doc, want := range c.docs {
				problems(t, f.loaded, doc, want...)
				f.check(t, doc, want == nil)
			}
		})
	}
}

func TestEarlierDraftsIgnoreLaterKeywords(t *testing.T) {
	s := compile(t, `{"prefixItems":[false],"unevaluatedItems":false,"unevaluatedProperties":false,"dependentRequired":{"a":["b"]},
		"dependentSchemas":{"a":false},"contains":true,"minContains":9,"maxContains":0,"$dynamicRef":"elsewhere","$recursiveRef":5,"$anchor":5}`)
	problems(t, s, `[1]`)
	problems(t, s, `{"a":1}`)
}

func TestMalformedKeywordsOfLaterDrafts(t *testing.T) {
	for keywords, pointer := range map[string]string{
		`"items":[{}]`:                               "/items",
		`"prefixItems":[]`:                           "/prefixItems",
		`"prefixItems":[{"type":"strnig"}]`:          "/prefixItems/0/type",
		`"minContains":-1`:                           "/minContains",
		`"unevaluatedProperties":1`:                  "/unevaluatedProperties",
		`"dependentRequired":{"a":{}}`:               "/dependentRequired/a",
		`"dependentSchemas":{"a":["b"]}`:             "/dependentSchemas/a",
		`"$defs":{"a":1}`:                            "/$defs/a",
		`"$id":"#a"`:                                 "/$id",
		`"$anchor":"a b"`:                            "/$anchor",
		`"$anchor":"a","not":{"$dynamicAnchor":"a"}`: "/not/$dynamicAnchor",
		`"items":{"$ref":"#","minimum":""}`:          "/items/minimum",
		`"$dynamicRef":1`:                            "/$dynamicRef",
		`"$dynamicRef":"other.json#a"`:               "/$dynamicRef",
		`"unevaluatedItems":{"$ref":"other.json"}`:   "/unevaluatedItems/$ref",
		`"not":{` + inDraft7 + `}`:                   "/not/$schema",
	} {
		assert.Equal(t, pointer, refused(t, `{`+inDraft2020+`,`+keywords+`}`).Pointer, keywords)
	}
	assert.Equal(t, "/$recursiveRef", refused(t, `{`+inDraft2019+`,"$recursiveRef":"#/not","not":{}}`).Pointer)
}

func TestLimitsHoldForLaterKeywords(t *testing.T) {
	var resources, entries []string
	for i := range 20 {
		resources = append(resources, fmt.Sprintf(`"%d":{"$id":"r%[1]d","$dynamicAnchor":"a%[1]d","prefixItems":[{"$ref":"root"},{"$dynamicRef":"#a%[1]d"}]}`, i))
		entries = append(entries, fmt.Sprintf(`{"$ref":"r%d"}`, i))
	}
	for keywords, reason := range map[string]string{
		`"$dynamicAnchor":"a","$dynamicRef":"#a"`: "itself",
		`"dependentSchemas":{"a":{"$ref":"#"}}`:   "itself",
		`"$dynamicAnchor":"a","$ref":"r","$defs":{"r":{"$id":"r","$dynamicRef":"#a","$defs":{"a":{"$dynamicAnchor":"a"}}}}`: "itself",
		`"anyOf":[{"unevaluatedItems":{"$ref":"#"}},{"unevaluatedItems":{"$ref":"#"}}]`:                                     "more often",
		`"anyOf":[{"unevaluatedProperties":{"$ref":"#"}},{"unevaluatedProperties":{"$ref":"#"}}]`:                           "more often",
		`"$dynamicAnchor":"a","items":{"$ref":"#","$dynamicRef":"#a"}`:                                                      "more often",
		`"$id":"root","prefixItems":[` + strings.Join(entries, ",") + `],"$defs":{` + strings.Join(resources, ",") + `}`:    "combinations",
	} {
		assert.Contains(t, refused(t, `{`+inDraft2020+`,`+keywords+`}`).Reason, reason, shorten(keywords))
	}
}

// randomSchema returns the keywords of a small schema of 2020-12 that is full of applicators.
func randomSchema(r *rand.Rand, depth int) string {
	sub := func() string {
		if depth == 0 || r.IntN(5) == 0 {
			return pick(r, `true`, `false`, `{"const":1}`, `{"type":"object"}`, `{"$ref":"#/$defs/a"}`, `{"$dynamicRef":"#b"}`)
		}
		return `{` + randomSchema(r, depth-1) + `}`
	}
	forms := []string{
		`"properties":{"a":@,"b":@}`, `"patternProperties":{"^b":@}`, `"additionalProperties":@`, `"unevaluatedProperties":@`, `"required":["a"]`,
		`"dependentSchemas":{"a":@}`, `"dependentRequired":{"b":["c"]}`, `"prefixItems":[@]`, `"items":@`, `"unevaluatedItems":@`, `"contains":@`,
		`"minContains":` + pick(r, "0", "2"), `"maxContains":1`, `"allOf":[@,@]`, `"anyOf":[@,@]`, `"oneOf":[@,@]`, `"not":@`, `"if":@`, `"then":@`, `"else":@`,
		`"$ref":"#/$defs/a"`,
	}
	var keywords []string
	for _, i := range r.Perm(len(forms))[:1+r.IntN(3)] {
		form := forms[i]
		for strings.Contains(form, "@") {
			form = strings.Replace(form, "@", sub(), 1)
		}
		keywords = append(keywords, form)
	}
	return strings.Join(keywords, ",")
}

func randomDocument(r *rand.Rand, depth int) string {
	if depth == 0 {
		return pick(r, `1`, `2`, `{}`, `[]`)
	}
	doc := pick(r, `1`, `[@]`, `[@,@]`, `[@,@,@]`, `{"a":@}`, `{"b":@,"a":@}`, `{"c":@,"b":@}`)
	for strings.Contains(doc, "@") {
		doc = strings.Replace(doc, "@", randomDocument(r, depth-1), 1)
	}
	return doc
}

const randomDefs = `"$defs":{"a":{"properties":{"a":{"const":1}},"required":["a"]},"b":{"$dynamicAnchor":"b","prefixItems":[{"const":1}]}}`

// FuzzLaterDrafts compares two ways to a verdict: with problems, and under a double not, where
// the evaluation stops early.
func FuzzLaterDrafts(f *testing.F) {
	for seed := range uint64(200) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		r := rand.New(rand.NewPCG(seed, 0))
		keywords := randomSchema(r, 2)
		stored := store(t, `{`+inDraft2020+`,`+randomDefs+`,`+keywords+`}`)
		negated, err := jsonschema.Compile([]byte(`{` + inDraft2020 + `,` + randomDefs + `,"not":{"not":{` + keywords + `}}}`))
		require.NoError(t, err)
		for range 10 {
			doc := randomDocument(r, 2)
			stored.check(t, doc, accepts(t, negated, doc))
		}
	})
}
