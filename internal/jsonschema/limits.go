package jsonschema

import "github.com/countersign/countersign/internal/jsonvalue"

// Limits of a schema. [Compile] refuses larger ones.
const (
	// MaxSchemaBytes is the length of a schema's text.
	MaxSchemaBytes = 1 << 20
	// MaxSchemaValues is the number of JSON values in a schema.
	MaxSchemaValues = 20_000
	// MaxVisits is how often one value of a document may be evaluated. It counts all
	// paths through the schema that lead to the value: references, allOf, anyOf, oneOf,
	// not, if, then, else, dependencies, and overlapping properties and items. If a
	// recursive schema reaches a value on two paths, the number doubles with each
	// level, so such a schema is always refused. Alternatives that a discriminator
	// rules out are no paths.
	MaxVisits = 2_000
	// MaxInPlaceDepth is how many schemas may be nested for the same value, through
	// references, allOf and so on.
	MaxInPlaceDepth = 64
	// MaxPatternSize is the maximum size of a compiled regular expression, in
	// instructions. All expressions of a schema together may have ten times that size.
	MaxPatternSize = 10_000
)

// Limits of a document. [Schema.Validate] returns an error for larger ones.
const (
	// MaxDepth is the depth of nested arrays and objects, of schemas too.
	MaxDepth = jsonvalue.MaxDepth
	// MaxValues is the number of JSON values in a document.
	MaxValues = 200_000
	// MaxNumberLength is the length of a number's text, in schemas too.
	MaxNumberLength = 1_000
	// MaxExponent is the absolute value of a number's exponent, in schemas too.
	MaxExponent = 1_000
	// MaxSteps limits the work for one document. A step takes about ten nanoseconds.
	MaxSteps = 50_000_000
	// MaxProblems is how many problems are returned.
	MaxProblems = 1_000
)
