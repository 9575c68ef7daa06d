package jsonschema

import (
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"
)

// Generators write patterns with lookahead, such as ^(?!.*W), which package regexp refuses. This file
// matches them in linear time: one pass over the text for each assertion notes at which positions
// it holds, and a last pass matches the pattern itself.

// lookaroundMark begins the names of the groups that stand for assertions while a pattern is parsed.
const lookaroundMark = "countersignLook"

var lookaroundGroups = strings.NewReplacer(
	"(?=", "(?P<"+lookaroundMark+"Ahead>",
	"(?!", "(?P<"+lookaroundMark+"AheadNot>",
	"(?<=", "(?P<"+lookaroundMark+"Behind>",
	"(?<!", "(?P<"+lookaroundMark+"BehindNot>",
)

// lookaroundSize is what an assertion adds to the size of a pattern, for its pass over the text.
const lookaroundSize = 8

// A pass is a program that runs over the whole text. Its only groups are assertions: group n is
// the pass with the index n-1.
type pass struct {
	program  *syntax.Prog
	backward bool // for a lookahead; the program is reversed
	negated  bool
}

// parseLookarounds parses a pattern with each assertion as a named group, and counts them.
func parseLookarounds(source string) (parsed *syntax.Regexp, assertions int, ok bool) {
	if strings.Contains(source, lookaroundMark) {
		return nil, 0, false
	}
	marked := lookaroundGroups.Replace(source)
	parsed, err := syntax.Parse(marked, syntax.Perl)
	if err != nil {
		return nil, 0, false
	}
	for _, name := range parsed.CapNames() {
		if strings.HasPrefix(name, lookaroundMark) {
			assertions++
		}
	}
	// If the counts differ, a replacement has changed a class or a literal, as in [(?=].
	return parsed, assertions, assertions == strings.Count(marked, lookaroundMark)
}

// compilePasses returns the passes of a pattern from parseLookarounds: inner assertions before outer
// ones, and the pattern itself last.
func compilePasses(parsed *syntax.Regexp) ([]pass, error) {
	var passes []pass
	var bodies []*syntax.Regexp
	var extract func(re *syntax.Regexp) *syntax.Regexp
	extract = func(re *syntax.Regexp) *syntax.Regexp {
		for i, sub := range re.Sub {
			re.Sub[i] = extract(sub)
		}
		if re.Op != syntax.OpCapture {
			return re
		}
		kind, isAssertion := strings.CutPrefix(re.Name, lookaroundMark)
		if !isAssertion {
			return re.Sub[0]
		}
		passes = append(passes, pass{backward: strings.HasPrefix(kind, "Ahead"), negated: strings.HasSuffix(kind, "Not")})
		bodies = append(bodies, re.Sub[0])
		return &syntax.Regexp{Op: syntax.OpCapture, Cap: len(passes), Sub: []*syntax.Regexp{{Op: syntax.OpEmptyMatch}}}
	}
	whole := extract(parsed)
	bodies = append(bodies, whole)
	passes = append(passes, pass{})
	for i, body := range bodies {
		if passes[i].backward {
			reverse(body)
		}
		program, err := syntax.Compile(body.Simplify())
		if err != nil {
			return nil, err
		}
		passes[i].program = program
	}
	return passes, nil
}

// reverse changes an expression so that it matches a text that is read from its end.
func reverse(re *syntax.Regexp) {
	switch re.Op {
	case syntax.OpLiteral:
		slices.Reverse(re.Rune)
	case syntax.OpConcat:
		slices.Reverse(re.Sub)
	}
	for _, sub := range re.Sub {
		reverse(sub)
	}
}

// A matcher matches patterns, and keeps its memory for the next one. The zero value is ready to use.
type matcher struct {
	matches []uint64 // for each pass, a bit for each offset in the text: whether a match ends there
	words   int      // of one pass in matches
	reached []int    // by instruction: 1 + the offset at which it was last reached
	pending []uint32 // instructions that are reached at the current offset
	waiting []uint32 // those of them that need a character
}

// match reports whether the text contains a match of the pattern.
func (m *matcher) match(p *pattern, text []byte) bool {
	if p.regexp != nil {
		return p.regexp.Match(text)
	}
	m.words = len(text)/64 + 1
	size := m.words * len(p.passes)
	m.matches = slices.Grow(m.matches[:0], size)[:size]
	clear(m.matches)
	for i := range p.passes {
		m.run(p.passes, i, text)
	}
	return slices.ContainsFunc(m.matches[size-m.words:], func(word uint64) bool { return word != 0 })
}

// run runs one pass. It follows all paths through the program at once, and begins a new one at
// each character.
func (m *matcher) run(passes []pass, index int, text []byte) {
	program := passes[index].program
	m.reached = slices.Grow(m.reached[:0], len(program.Inst))[:len(program.Inst)]
	clear(m.reached)
	m.pending = m.pending[:0]
	offset := 0
	if passes[index].backward {
		offset = len(text)
	}
	for {
		before, widthBefore := runeOrEnd(utf8.DecodeLastRune(text[:offset]))
		after, widthAfter := runeOrEnd(utf8.DecodeRune(text[offset:]))
		m.pending = append(m.pending, uint32(program.Start))
		m.follow(passes, index, offset, syntax.EmptyOpContext(before, after))
		next := after
		step := widthAfter
		if passes[index].backward {
			next = before
			step = -widthBefore
		}
		if step == 0 {
			return
		}
		for _, at := range m.waiting {
			if program.Inst[at].MatchRune(next) {
				m.pending = append(m.pending, program.Inst[at].Out)
			}
		}
		offset += step
	}
}

// runeOrEnd replaces the character at an end of the text by -1, as package syntax expects.
func runeOrEnd(r rune, width int) (rune, int) {
	if width == 0 {
		return -1, 0
	}
	return r, width
}

// follow empties m.pending, and fills m.waiting with what they reach without a character.
func (m *matcher) follow(passes []pass, index, offset int, context syntax.EmptyOp) {
	m.waiting = m.waiting[:0]
	bit := uint64(1) << (offset % 64)
	for len(m.pending) > 0 {
		at := m.pending[len(m.pending)-1]
		m.pending = m.pending[:len(m.pending)-1]
		if m.reached[at] == offset+1 {
			continue
		}
		m.reached[at] = offset + 1
		switch inst := &passes[index].program.Inst[at]; inst.Op {
		case syntax.InstFail:
		case syntax.InstMatch:
			m.matches[index*m.words+offset/64] |= bit
		case syntax.InstNop:
			m.pending = append(m.pending, inst.Out)
		case syntax.InstAlt, syntax.InstAltMatch:
			m.pending = append(m.pending, inst.Out, inst.Arg)
		case syntax.InstEmptyWidth:
			if syntax.EmptyOp(inst.Arg)&^context == 0 {
				m.pending = append(m.pending, inst.Out)
			}
		case syntax.InstCapture:
			assertion := int(inst.Arg)/2 - 1
			matched := m.matches[assertion*m.words+offset/64]&bit != 0
			if matched != passes[assertion].negated {
				m.pending = append(m.pending, inst.Out)
			}
		default:
			m.waiting = append(m.waiting, at)
		}
	}
}
