package idempotency

import "strings"

// A shape is a route without the names of its variables. Only their mounts tell routes of one shape apart.
// Shapes are stored, so they never change.
type shape struct {
	text   string // as in "POST /customers/{}/files/*"; "" if the route has no variables
	prefix string // what comes before the first variable
	isEcho bool   // see [shapeOf]
}

// shapeOf reads the variables of net/http and chi, which have braces, and those of echo, which begin with
// a colon or a star. Only echo lets the latter begin inside a segment. For the others, /orders:cancel and
// /orders:ship are different routes.
func shapeOf(route string, isEcho bool) shape {
	s := shape{isEcho: isEcho}
	if !strings.ContainsAny(route, "{:*") {
		return s
	}
	var text strings.Builder
	text.Grow(len(route))
	for i := 0; i < len(route); {
		beginsSegment := i > 0 && route[i-1] == '/'
		isEscaped := i > 0 && route[i-1] == '\\'
		var unnamed string
		var length int
		switch c := route[i]; {
		case c == '{':
			unnamed, length = bracedVariable(route[i:])
		case (c == ':' || c == '*') && !isEscaped && (beginsSegment || isEcho):
			unnamed, length = echoVariable(route[i:])
		}
		if length == 0 {
			text.WriteByte(route[i])
			i++
			continue
		}
		if s.prefix == "" {
			s.prefix = route[:i]
		}
		text.WriteString(unnamed)
		i += length
	}
	if s.prefix != "" {
		s.text = text.String()
	}
	return s
}

// has reports whether a route has this shape.
func (s shape) has(route string) bool { return shapeOf(route, s.isEcho).text == s.text }

// bracedVariable returns the variable that rest begins with, without its name. The length is 0 if there is none.
func bracedVariable(rest string) (unnamed string, length int) {
	depth := 0 // chi's regular expressions can have braces
	end := strings.IndexFunc(rest, func(c rune) bool {
		switch c {
		case '{':
			depth++
		case '}':
			depth--
		}
		return depth == 0
	})
	if end < 0 {
		return "", 0
	}
	name, expression, hasExpression := strings.Cut(rest[1:end], ":")
	switch {
	case name == "$": // the end of the path
		return "", 0
	case hasExpression: // it tells two routes of one router apart
		return "{:" + expression + "}", end + 1
	case strings.HasSuffix(name, "..."):
		return "*", end + 1
	}
	return "{}", end + 1
}

// echoVariable is [bracedVariable] for echo. A name ends with its segment, or before an escaped colon.
func echoVariable(rest string) (unnamed string, length int) {
	length = strings.IndexAny(rest, `/\`)
	if length < 0 {
		length = len(rest)
	}
	if rest[0] == '*' {
		return "*", length
	}
	return "{}", length
}
