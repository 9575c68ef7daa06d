// Package remedy adds what to do to the texts of errors that only say what is wrong.
//
// Programs compare the fields of errors, such as Field and Reason of a MalformedError, so these keep their values, and the remedy
// is only a part of the text. It comes last, because some texts are stored and recognised by their beginning. A new error needs no
// entry here: write its remedy into its reason.
package remedy

import "strings"

// An Entry is the remedy for a problem.
type Entry struct {
	Problem string // the words of an error; … stands for any text
	Remedy  string
}

// Clause returns "; " and the remedy for a problem, or "" if there is none. The first entry that matches decides.
func Clause(problem string) string {
	for _, entry := range Entries {
		if matches(entry.Problem, problem) {
			return "; " + entry.Remedy
		}
	}
	return ""
}

func matches(pattern, text string) bool {
	literal, rest, hasWildcard := strings.Cut(pattern, "…")
	if !hasWildcard {
		return text == pattern
	}
	text, ok := strings.CutPrefix(text, literal)
	if !ok {
		return false
	}
	for i := range len(text) + 1 {
		if matches(rest, text[i:]) {
			return true
		}
	}
	return false
}
