package jsonschema

import "math"

// A Compiler compiles the schemas of one registration. They share its limits of memory and time,
// so many small schemas cost no more than a large one. It is not safe for concurrent use.
type Compiler struct {
	memory   int64               // the bytes that may still be allocated, by the estimates below
	work     int64               // what checkVisits may still do, in its units
	patterns map[string]*pattern // by source: schemas often repeat them
	listed   int                 // the results of Source.Unchecked so far
}

// What a Compiler may spend for each MiB of schemas. Less than a MiB counts as one.
const (
	memoryPerMiB = 100 << 20
	workPerMiB   = 2 * maxVisitWork
)

// Estimates from above of allocated bytes. Counting real allocations would make a verdict depend
// on the machine. TestCostOfSchemas in internal/testing/cost checks them against the runtime's count.
const (
	valueMemory      = 160 // a JSON value in trees, and in the map of an enum or of properties
	schemaMemory     = 800 // a node, and what the parser notes about it
	urlMemory        = 600 // resolving an id or a reference
	urlByteMemory    = 40  // and each byte of it
	baseByteMemory   = 20  // and of its base
	stateMemory      = 200 // a multiset that checkVisits remembers, without its key
	dependencyMemory = 128 // a copy of a dependency
)

// NewCompiler returns a compiler for schemas that have so many bytes together.
func NewCompiler(size int) *Compiler {
	const mib = 1 << 20
	counted := int64(max(size, mib))
	return &Compiler{memory: counted * (memoryPerMiB / mib), work: counted * (workPerMiB / mib)}
}

// Compile is like the function [Compile], within what earlier schemas have left of the limits.
func (c *Compiler) Compile(schema []byte) (*Source, error) {
	p, err := c.compile(WithoutMark(schema), (*parser).checkMetaschema, (*parser).bindDynamic, (*parser).checkInPlace,
		(*parser).findDiscriminators, (*parser).checkVisits, (*parser).checkEnvelope)
	if err != nil {
		return nil, err
	}
	return &Source{p}, nil
}

// spend counts memory. It returns a [*SchemaError] if the limit is exceeded, now or since an earlier call.
func (c *Compiler) spend(bytes int64) error {
	c.memory -= bytes
	if c.memory < 0 {
		return &SchemaError{Reason: "the schemas of this registration need too much memory: register fewer at once, or simplify them"}
	}
	return nil
}

// A Loader compiles stored schemas. It has none of a [Compiler]'s limits, because a schema that any
// release has registered must keep working. The zero value is ready to use. It is not safe for
// concurrent use.
type Loader struct{ compiler Compiler }

// Load compiles a stored schema. The error is a [*SchemaError], and means that the text is damaged.
func (l *Loader) Load(schema []byte) (*Schema, error) {
	l.compiler.memory = math.MaxInt64
	p, err := l.compiler.compile(WithoutMark(Original(schema)), (*parser).checkMetaschema, (*parser).bindDynamic, (*parser).checkInPlace,
		(*parser).findDiscriminators)
	if err != nil {
		return nil, err
	}
	return p.result(), nil
}
