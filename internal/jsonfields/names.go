package jsonfields

// HasAllNames reports whether each name in a valid JSON value is exactly that of a field. Then nothing was renamed. It
// allocates nothing, and is several times as fast as [Fields.FindRenamed].
func (f Fields) HasAllNames(text []byte) bool {
	if f == nil {
		return true
	}
	var room [2 * deepestCompared]Fields
	open := room[:0] // the fields of the arrays and objects around the next value, whose own fields are f
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '{', '[':
			open = append(open, f)
		case '}', ']':
			if len(open) == 0 {
				return false
			}
			f, open = open[len(open)-1], open[:len(open)-1]
		case '"':
			start := i + 1
			i = endOfString(text, start)
			if len(open) == 0 || !isFollowedByColon(text, i) {
				continue
			}
			object := open[len(open)-1]
			var isKnown bool
			if f, isKnown = object[string(text[start:i])]; !isKnown {
				f, isKnown = object[anyKey]
			}
			if !isKnown && object != nil {
				return false
			}
		}
	}
	return true
}

// endOfString returns the index of the quote that ends a string whose content begins at start.
func endOfString(text []byte, start int) int {
	i := start
	for ; i < len(text) && text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return i
}

func isFollowedByColon(text []byte, i int) bool {
	for i++; i < len(text); i++ {
		if text[i] > ' ' {
			return text[i] == ':'
		}
	}
	return false
}
