package jsonschema

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// A Problem says why a document doesn't match a schema.
type Problem struct {
	// Pointer is the JSON pointer of the value. If a member is missing, it is that of the
	// object. If a member is not allowed, it is that of the member.
	Pointer string
	// Keyword is the schema's keyword that is violated, for example "required". It is
	// "false" if the schema is false.
	Keyword string
	// Message says what the schema requires. It contains no part of the document.
	Message string
}

func compareProblems(a, b Problem) int {
	return cmp.Or(
		strings.Compare(a.Pointer, b.Pointer),
		strings.Compare(a.Keyword, b.Keyword),
		strings.Compare(a.Message, b.Message),
	)
}

func sortProblems(problems []Problem) []Problem {
	slices.SortFunc(problems, compareProblems)
	return slices.Compact(problems)
}

// longDetail is the length in bytes above which a part of the schema is not shown in a
// message.
const longDetail = 200

// An argument is a part of a message. It is formatted only if the problem is collected: most
// failures are those of alternatives, which nobody sees.
type argument struct {
	text  string
	types kinds  // instead of the text, if not 0
	unit  string // of n, instead of the text, if not empty
	n     int
}

func (a argument) String() string {
	switch {
	case a.types != 0:
		return a.types.String()
	case a.unit != "":
		return strconv.Itoa(a.n) + " " + a.unit
	case len(a.text) > longDetail:
		return "(too long to show)"
	}
	return a.text
}

func detail(text string) argument { return argument{text: text} }

func count(n int, one, many string) argument {
	if n == 1 {
		return argument{n: n, unit: one}
	}
	return argument{n: n, unit: many}
}
