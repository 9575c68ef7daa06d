package errorgroup

import (
	"slices"
	"strings"
	"unicode/utf8"
)

// commonWords are in many errors by chance. Some are also ids, such as the codes of countries and languages.
var commonWords = strings.Fields(`a after all an and any are as at be been but by can do error failed for from has have if in is it its
	me my new no not of on one or so such that the this to too up us was we with`)

// maskOwnID replaces an id where it is not a part of a longer word. An error that is nothing but the id keeps it, since no other word
// could tell its group from another.
func maskOwnID(text, id string) string {
	if id == "" || id == text || !strings.Contains(text, id) || mask(id) == placeholder {
		return text
	}
	isCommon := slices.Contains(commonWords, id)
	var out strings.Builder
	for {
		before, after, isFound := strings.Cut(text, id)
		out.WriteString(before)
		if !isFound {
			return out.String()
		}
		previous, _ := utf8.DecodeLastRuneInString(out.String())
		next, _ := utf8.DecodeRuneInString(after)
		isInWord := isWordRune(previous) || isWordRune(next)
		if isInWord || (isCommon && isInSentence(out.String(), id, after)) {
			out.WriteString(id)
		} else {
			out.WriteString(placeholder)
		}
		text = after
	}
}

// isInSentence reports whether a common word has its usual meaning, as "no" has in "no such host" but not in "rates for no: timeout".
func isInSentence(before, word, after string) bool {
	isLabelledLetter := len(word) == 1 && isIDLabel(labelOf(before)) // as in "order a has no address"
	return strings.HasPrefix(after, " ") && !isLabelledLetter
}
