package jsonschema

import (
	"unicode/utf8"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// An instance is what a schema is applied to: a value of the document, or the name of a
// member.
type instance struct {
	node  int32
	name  bool
	marks markSet // where a schema notes which members or elements it has evaluated
}

func (e *evaluator) kind(x instance) jsonvalue.Kind {
	if x.name {
		return jsonvalue.String
	}
	return e.tree.Nodes[x.node].Kind
}

func (e *evaluator) raw(x instance) []byte {
	n := &e.tree.Nodes[x.node]
	if x.name {
		return e.tree.Doc[n.NameStart:n.NameEnd]
	}
	return e.tree.Doc[n.Start:n.End]
}

// text returns the text of a string for patterns, lengths and formats. A surrogate
// without its partner is replaced by U+FFFD, so it counts as one character.
func (e *evaluator) text(x instance) []byte {
	var text []byte
	n := &e.tree.Nodes[x.node]
	escaped := n.Escaped
	if x.name {
		escaped = n.NameEscaped
		text = e.tree.Name(x.node, e.scratch)
	} else {
		text = e.tree.Text(x.node, e.scratch)
	}
	if escaped {
		e.scratch = text
		replaceSurrogates(text)
	}
	return text
}

// replaceSurrogates changes text in place. That is possible because both a surrogate
// and U+FFFD have three bytes.
func replaceSurrogates(text []byte) {
	for i := 0; i < len(text); {
		r, n := utf8.DecodeRune(text[i:])
		if r == utf8.RuneError && n == 1 && i+3 <= len(text) {
			n = copy(text[i:], "\uFFFD")
		}
		i += n
	}
}
