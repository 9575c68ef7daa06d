package jsonschema

import (
	"regexp"
	"regexp/syntax"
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
