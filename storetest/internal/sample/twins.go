package sample

import "strings"

// TwinsOf returns names that differ only in letter case, in an accent, in a trailing space, in their Unicode normal
// form, or in the last of maxBytes bytes. They begin with the stem, which must be in lower case. In the order of bytes,
// neither the first nor the last one is at an end, so a comparison that is too wide in either direction meets another
// twin.
func TwinsOf(stem string, maxBytes int) []string {
	long := strings.ToUpper(stem) + RandomLetters(maxBytes-len(stem)-1)
	capitalised := strings.ToUpper(stem[:1]) + stem[1:]
	return []string{capitalised + "e", long + "2", long + "1", stem + "\u00e9", stem + "e\u0301", stem + "e ", stem + "e"}
}
