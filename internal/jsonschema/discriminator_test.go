package jsonschema_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// expressions returns a recursive union as generators write it, with these required members.
func expressions(required string) string {
	operator := func(op string) string {
		return `{"type":"object","required":[` + required + `],"properties":{"op":` + op + `,"version":{"const":1},` +
			`"of":{"items":{"anyOf":[{"$ref":"#/$defs/and"},{"$ref":"#/$defs/or"},{"type":"string"}]}}}}`
	}
	return `{"$ref":"#/$defs/and","$defs":{"and":` + operator(`{"const":"and"}`) + `,"or":` + operator(`{"enum":["or","xor"]}`) + `}}`
}

// The discriminator comes last in each object, so member by member this would take 2^200 steps.
func TestRecursiveUnionWithADiscriminator(t *testing.T) {
	nested := func(inner string) string {
		return strings.Repeat(`{"of":[`, 200) + inner + strings.Repeat(`],"version":1,"op":"xor"}],"version":1,"op":"and"}`, 100)
	}
	f := store(t, expressions(`"version","op"`))
	f.check(t, nested(`"a"`), true)
	f.check(t, nested(`1`), false)
	f.check(t, nested(`{"version":1,"op":"or","op":"not"}`), false)
	f.check(t, nested(`{"version":1,"op":"not","\u006fp":"or"}`), true)
	f.check(t, nested(`{"version":1,"op":["or"]}`), false)
	f.check(t, nested(`{"version":1}`), false)
}

func TestRecursiveUnionWithoutADiscriminatorIsRefused(t *testing.T) {
	for _, schema := range []string{
		expressions(`"of"`),
		expressions(`"version"`),
		strings.Replace(expressions(`"op"`), `"xor"`, `"and"`, 1),
	} {
		assert.Contains(t, refused(t, schema).Reason, "more often")
	}
}

func TestCompoundConstantsAreNoDiscriminators(t *testing.T) {
	problems(t, compile(t, `{"anyOf":[{"required":["a","b"],"properties":{"a":{"const":[1]},"b":{"enum":[1,{}]}}}]}`), `{"a":[1],"b":{}}`)
}
