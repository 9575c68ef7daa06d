package jsonschema

import (
	"cmp"
	"maps"
	"slices"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A discriminator is a required property that allows only a few scalars, like "op" in a union of
// expressions. The evaluator looks at it first. So of the alternatives of such a union only one
// looks deeper into the document, and the union can be recursive.
type discriminator struct {
	name   string
	schema int32    // has the const or the enum
	values []string // their identities
}

const (
	maxDiscriminators      = 4 // of a node
	maxDiscriminatorValues = 16
	maxDiscriminatorBytes  = 256 // of the identity of a value
)

// findDiscriminators follows references, so it must run after checkInPlace.
func (p *parser) findDiscriminators() error {
	values := make([][]string, len(p.nodes)) // by node: many properties can refer to one
	for i, n := range p.nodes {
		values[i] = n.fewValues()
		if len(values[i]) == 0 {
			continue
		}
		if err := p.compiler.spend(int64(len(n.constant)) * 5 / 4); err != nil {
			return err
		}
	}
	for _, n := range p.nodes {
		for _, i := range n.required {
			if int(i) >= len(n.properties) {
				continue
			}
			schema := followRefs(p.nodes, n.properties[i])
			if len(values[schema]) > 0 {
				n.addDiscriminator(discriminator{n.names[i], schema, values[schema]})
			}
		}
	}
	return nil
}

// addDiscriminator keeps those with the fewest values.
func (n *node) addDiscriminator(d discriminator) {
	n.discriminators = append(n.discriminators, d)
	slices.SortStableFunc(n.discriminators, func(a, b discriminator) int { return cmp.Compare(len(a.values), len(b.values)) })
	n.discriminators = n.discriminators[:min(len(n.discriminators), maxDiscriminators)]
}

// fewValues returns the identities of the values that n allows, if it is fit for a discriminator.
func (n *node) fewValues() []string {
	switch {
	case n.listsUnfit:
		return nil
	case n.constant != nil:
		return []string{string(n.constant)}
	case len(n.enum) > 0 && len(n.enum) <= maxDiscriminatorValues:
		return slices.Sorted(maps.Keys(n.enum))
	default:
		return nil
	}
}

// noteListed notes a value of const or enum.
func (n *node) noteListed(kind jsonvalue.Kind, identity []byte) {
	n.listsUnfit = n.listsUnfit || isCompound(kind) || len(identity) > maxDiscriminatorBytes
}

// isRuledOut reports whether a discriminator of the object is missing or has another value.
func (o *evaluation) isRuledOut(n *node) bool {
	for i := range n.discriminators {
		d := &n.discriminators[i]
		member := o.findMember(d.name)
		if member == none || isCompound(o.e.tree.Nodes[member].Kind) {
			return true
		}
		value := evaluation{e: o.e, x: instance{node: member}}
		if value.equality(o.e.nodes[d.schema]) {
			return true
		}
	}
	return false
}

// findMember returns a member of the object, or none.
func (o *evaluation) findMember(name string) int32 {
	t := &o.e.tree
	for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
		m := &t.Nodes[c]
		o.e.steps -= 1 + int(m.NameEnd-m.NameStart)/8
		if !m.Shadowed && t.Named(c, name) {
			return c
		}
	}
	return none
}

func isCompound(kind jsonvalue.Kind) bool { return kind == jsonvalue.Array || kind == jsonvalue.Object }

// A partition divides the nodes that have a discriminator of one name by its values.
type partition struct {
	nodes   int
	byValue map[string][]int32
	largest int // the length of the longest list in byValue
}

// splitObjects divides s.objects by the discriminator that rules out the most. For any document,
// only the common nodes and those of one group look into the object. There is at least one group.
func (s *visitSearch) splitObjects() (common []int32, groups [][]int32, err error) {
	partitions := map[string]*partition{}
	best := &partition{}
	var bestName string
	for _, i := range s.objects {
		for _, d := range s.parser.nodes[i].discriminators {
			if err := s.parser.compiler.spend(stateMemory * int64(2+len(d.values))); err != nil {
				return nil, nil, err
			}
			s.work += int64(len(d.name) / 16)
			if partitions[d.name] == nil {
				partitions[d.name] = &partition{byValue: map[string][]int32{}}
			}
			p := partitions[d.name]
			p.nodes++
			for _, value := range d.values {
				p.byValue[value] = append(p.byValue[value], i)
				p.largest = max(p.largest, len(p.byValue[value]))
			}
			if p.nodes-p.largest > best.nodes-best.largest {
				best = p
				bestName = d.name
			}
		}
	}
	if best.nodes == 0 {
		return nil, [][]int32{s.objects}, nil
	}
	for _, value := range slices.Sorted(maps.Keys(best.byValue)) {
		groups = append(groups, best.byValue[value])
	}
	common = slices.DeleteFunc(s.objects, func(i int32) bool {
		return slices.ContainsFunc(s.parser.nodes[i].discriminators, func(d discriminator) bool { return d.name == bestName })
	})
	return common, groups, nil
}
