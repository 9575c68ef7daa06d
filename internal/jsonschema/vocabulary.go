package jsonschema

import "strings"

// A span is the drafts from first to last.
type span struct{ first, last draft }

func since(first draft) span { return span{first, draft2020} }

// assertions are the keywords that can refuse a document, with the drafts in which they do.
var assertions = map[string]span{
	"$ref":                 since(draft4),
	"additionalProperties": since(draft4),
	"allOf":                since(draft4),
	"anyOf":                since(draft4),
	"dependencies":         since(draft4), // 2019-09 has replaced it, and allows to keep it
	"enum":                 since(draft4),
	"exclusiveMaximum":     since(draft4),
	"exclusiveMinimum":     since(draft4),
	"items":                since(draft4),
	"maxItems":             since(draft4),
	"maxLength":            since(draft4),
	"maxProperties":        since(draft4),
	"maximum":              since(draft4),
	"minItems":             since(draft4),
	"minLength":            since(draft4),
	"minProperties":        since(draft4),
	"minimum":              since(draft4),
	"multipleOf":           since(draft4),
	"not":                  since(draft4),
	"oneOf":                since(draft4),
	"pattern":              since(draft4),
	"patternProperties":    since(draft4),
	"properties":           since(draft4),
	"required":             since(draft4),
	"type":                 since(draft4),
	"uniqueItems":          since(draft4),

	"const":         since(draft6),
	"contains":      since(draft6),
	"propertyNames": since(draft6),

	"else": since(draft7),
	"if":   since(draft7),
	"then": since(draft7),

	"dependentRequired":     since(draft2019),
	"dependentSchemas":      since(draft2019),
	"maxContains":           since(draft2019),
	"minContains":           since(draft2019),
	"unevaluatedItems":      since(draft2019),
	"unevaluatedProperties": since(draft2019),

	"$dynamicRef": since(draft2020),
	"prefixItems": since(draft2020),

	"$recursiveRef":   {draft2019, draft2019},
	"additionalItems": {draft4, draft2019},
	"format":          {draft4, draft7}, // later drafts forbid to check it by default
}

// asserts reports whether a keyword can refuse a document in the draft.
func (d draft) asserts(keyword string) bool {
	drafts, known := assertions[keyword]
	return known && drafts.first <= d && d <= drafts.last
}

// isDescriptive reports whether a keyword only describes, names or holds schemas, so that nobody
// expects it to refuse a document.
func isDescriptive(keyword string) bool {
	switch keyword {
	case "$schema", "$vocabulary", "$id", "id", "$anchor", "$dynamicAnchor", "$recursiveAnchor", "$defs", "definitions",
		"$comment", "title", "description", "default", "examples", "deprecated", "readOnly", "writeOnly":
		return true
	default:
		return strings.HasPrefix(keyword, "x-")
	}
}
