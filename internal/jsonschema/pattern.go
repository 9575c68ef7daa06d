package jsonschema

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"
)

// A pattern is a compiled regular expression. Go matches it in a time that is at most
// proportional to the text's length times the size.
type pattern struct {
	source string
	regexp *regexp.Regexp // nil if it has lookarounds
	passes []pass         // only if it has
	size   int
}

func (p *pattern) hasLookarounds() bool { return p != nil && p.regexp == nil }

// pattern returns the regular expression at a place.
func (p *parser) pattern(place int32, source string) (*pattern, error) {
	compiled, err := p.compilePattern(place, source)
	if err != nil {
		return nil, err
	}
	p.patternSteps = max(p.patternSteps, compiled.stepsPerByte())
	p.patternSize += compiled.size
	if p.patternSize > 10*MaxPatternSize {
		return nil, p.errorAt(place, "the patterns are too large together")
	}
	return compiled, nil
}

// compilePattern estimates the cost of each stage before it runs: x{1000} has only seven bytes, but
// a thousand instructions.
func (p *parser) compilePattern(place int32, source string) (*pattern, error) {
	const malformed = "the pattern is not a regular expression of Go, with or without lookarounds"
	c := p.compiler
	if known := c.patterns[source]; known != nil {
		return known, nil
	}
	if err := c.spend(2 * parsingMemory(source)); err != nil { // package regexp parses it again
		return nil, err
	}
	parsed, err := syntax.Parse(source, syntax.Perl)
	lookarounds := 0
	if err != nil {
		var ok bool
		parsed, lookarounds, ok = parseLookarounds(source)
		if !ok {
			return nil, p.errorAt(place, malformed)
		}
	}
	size := programSize(parsed) + lookaroundSize*lookarounds
	if size > MaxPatternSize {
		return nil, p.errorAt(place, "the pattern is too large")
	}
	if err := c.spend(programMemory(parsed)); err != nil {
		return nil, err
	}
	compiled := &pattern{source: source, size: size}
	if lookarounds > 0 {
		compiled.passes, err = compilePasses(parsed)
	} else {
		compiled.regexp, err = compileRegexp(source)
	}
	if err != nil {
		return nil, p.errorAt(place, malformed)
	}
	if c.patterns == nil {
		c.patterns = map[string]*pattern{}
	}
	c.patterns[source] = compiled
	return compiled, nil
}

func compileRegexp(source string) (*regexp.Regexp, error) {
	// The empty group changes no match. It keeps package regexp from building a one-pass program,
	// which takes memory in the third power of the size for patterns like ^a?b?c?$.
	compiled, err := regexp.Compile("()" + source)
	if err != nil {
		return regexp.Compile(source) // at the limit of nesting, there is no room for the group
	}
	return compiled, nil
}

// caseFlag matches where a pattern may begin to ignore case.
var caseFlag = regexp.MustCompile(`\(\?[msU]*i`)

// parsingMemory estimates from above what parsing a pattern allocates, in bytes.
func parsingMemory(source string) int64 {
	const (
		byteMemory     = 40
		operatorMemory = 500       // the nodes for it and for the literal before it
		tableMemory    = 40 << 10  // a class like \pL
		foldingMemory  = 128 << 10 // a range beyond ASCII, whose characters are folded one by one
	)
	ignoresCase := caseFlag.MatchString(source)
	var operators, classes int64
	for i := range len(source) {
		rest := source[i+1:]
		if strings.IndexByte(`\.+*?()|[{^$`, source[i]) >= 0 {
			operators++
		}
		switch {
		case rest == "":
		case source[i] == '\\' && (rest[0] == 'p' || rest[0] == 'P'):
			classes += tableMemory
		case source[i] == '-' && ignoresCase && (rest[0] >= utf8.RuneSelf || rest[0] == '\\'):
			classes += foldingMemory
		}
	}
	// The parser flattens groups that don't capture, and copies their contents at each level.
	copies := int64(min(strings.Count(source, "(?"), nesting(source))) * (32*operators + 8*int64(len(source)) + classes/2)
	return byteMemory*int64(len(source)) + operatorMemory*operators + classes + copies
}

// nesting estimates from above how deeply the groups of a pattern are nested.
func nesting(source string) int {
	if strings.Contains(source, `\Q`) || strings.Contains(source, "[:") { // both change what a bracket means
		return len(source)
	}
	var depth, deepest int
	class := -1 // where the characters of the open class begin; the first one can be a ]
	for i := 0; i < len(source); i++ {
		switch b := source[i]; {
		case b == '\\':
			i++
		case class >= 0:
			if b == ']' && i > class {
				class = -1
			}
		case strings.HasPrefix(source[i:], "[^"):
			class = i + 2
		case b == '[':
			class = i + 1
		case b == '(':
			depth++
			deepest = max(deepest, depth)
		case b == ')':
			depth--
		}
	}
	return deepest
}

// programMemory estimates from above what compiling and first matching an expression allocates, in bytes.
func programMemory(re *syntax.Regexp) int64 {
	const (
		regexpMemory      = 2 << 10
		instructionMemory = 350
		captureMemory     = 16 // a thread of the matcher has room for all groups
	)
	return regexpMemory + instructions(re)*(instructionMemory+captureMemory*int64(re.MaxCap()))
}

// instructions estimates the length of an expression's program. Unlike in programSize, a class
// counts as one: its repetitions share the table.
func instructions(re *syntax.Regexp) int64 {
	n := int64(1)
	switch re.Op {
	case syntax.OpLiteral:
		n = int64(len(re.Rune))
	case syntax.OpCapture, syntax.OpStar:
		n = 2
	case syntax.OpAlternate:
		n = int64(len(re.Sub))
	}
	for _, sub := range re.Sub {
		n += instructions(sub)
	}
	if re.Op == syntax.OpRepeat {
		n *= int64(max(1, re.Min, re.Max))
	}
	return n
}

// programSize estimates the number of instructions of a compiled expression. If there
// are too many, it returns more than MaxPatternSize. The recursion is safe, because the
// regexp parser limits the depth.
func programSize(re *syntax.Regexp) int {
	size := 1
	switch re.Op {
	case syntax.OpLiteral:
		size = len(re.Rune)
	case syntax.OpCharClass:
		size = 1 + len(re.Rune)/16
	}
	for _, sub := range re.Sub {
		if size += programSize(sub); size > MaxPatternSize {
			return MaxPatternSize + 1
		}
	}
	if re.Op == syntax.OpRepeat {
		size *= max(1, re.Min, re.Max)
	}
	return min(size, MaxPatternSize+1)
}

// cost returns the steps for matching a text with the given length in bytes.
func (p *pattern) cost(length int) int { return (length + 4) * p.stepsPerByte() }

func (p *pattern) stepsPerByte() int {
	if p.hasLookarounds() {
		return p.size // its matcher has none of the shortcuts of package regexp
	}
	return p.size/4 + 2
}

// Generators write patterns with lookahead, such as ^(?!.*W), which package regexp refuses. A [matcher]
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
