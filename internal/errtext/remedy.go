package errtext

import "strings"

// An Entry is the remedy for a problem.
type Entry struct {
	Problem string // the words of an error; … stands for any text
	Remedy  string
}

// RemedyFor returns "; " and the remedy for a problem, or "" if there is none. The first entry that matches
// decides. It comes last in a text, because some texts are stored and recognised by their beginning. A new error needs
// no entry: write its remedy into its reason.
func RemedyFor(problem string) string {
	for _, entry := range Remedies {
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
