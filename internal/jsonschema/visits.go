package jsonschema

import (
	"encoding/binary"
	"slices"
)

// maxVisitWork limits the work of checkVisits itself. One unit takes a few nanoseconds.
const maxVisitWork = 200_000_000

// checkVisits refuses a schema that may evaluate one value of a document more than
// MaxVisits times.
func (p *parser) checkVisits() error {
	err := p.searchVisits(false) // this is cheaper, but also counts the alternatives that a discriminator rules out
	if err == nil || !slices.ContainsFunc(p.nodes, func(n *node) bool { return len(n.discriminators) > 0 }) {
		return err
	}
	return p.searchVisits(true)
}

// searchVisits considers all possible documents at once. It starts with the nodes that are
// evaluated for the root value. From those it computes the nodes for the member "a",
// for any other member, for the element 0 and so on, each as a multiset. It continues
// until there are no new multisets. For a simple recursive tree, there is only one. If
// a recursion reaches a value on two paths, the counts double with each level. A chain
// of definitions that each use the next one twice does the same without a recursion.
func (p *parser) searchVisits(discriminates bool) error {
	s := visitSearch{
		parser: p, discriminates: discriminates, here: newMultiset(len(p.nodes)), next: newMultiset(len(p.nodes)),
		seen: map[string]bool{}, lastRound: map[string]int{}, limit: min(maxVisitWork, p.compiler.work),
	}
	defer func() { p.compiler.work -= s.work }()
	s.next.add(0, 1)
	if err := s.enqueue(); err != nil {
		return err
	}
	for depth := 0; len(s.deeper) > 0; depth++ {
		level := s.deeper
		s.deeper = nil
		for _, key := range level {
			if err := s.expand(key); err != nil {
				return err
			}
			if depth == MaxDepth {
				continue
			}
			if err := s.descend(); err != nil {
				return err
			}
		}
	}
	return nil
}

// A visitSearch is the state of checkVisits. It allocates only for multisets that are new.
type visitSearch struct {
	parser        *parser
	work, limit   int64
	discriminates bool // see splitObjects

	here   multiset        // the nodes for the current value
	next   multiset        // the nodes for one of its members or elements
	seen   map[string]bool // the keys of all multisets so far
	deeper []string        // those for the next level of the document

	round     int            // counts the calls of members
	lastRound map[string]int // in which a member name was considered

	objects, arrays []int32 // the nodes in here that look into them
	stack           []visit
	key, name       []byte
	group           []int32 // reused for objects
	matcher         matcher
}

// enqueue keeps s.next for the next level if it is new, and empties it.
func (s *visitSearch) enqueue() error {
	if s.work > s.limit {
		return &SchemaError{Reason: "the schema is too involved to bound its evaluation"}
	}
	s.key = s.next.appendKey(s.key[:0])
	s.next.reset()
	if len(s.key) == 0 || s.seen[string(s.key)] {
		return nil
	}
	key := string(s.key)
	s.seen[key] = true
	s.deeper = append(s.deeper, key)
	return s.parser.compiler.spend(stateMemory + int64(len(key))*9/8) // the allocator rounds up
}

// expand sets s.here to the multiset with a key, and adds the nodes that are evaluated for the same
// value through references, allOf and so on.
func (s *visitSearch) expand(key string) error {
	s.here.reset()
	s.stack = appendVisits(s.stack[:0], key)
	total := int32(0)
	for len(s.stack) > 0 {
		v := s.stack[len(s.stack)-1]
		s.stack = s.stack[:len(s.stack)-1]
		s.here.add(v.node, v.times)
		s.work += 10
		total += v.times
		if total > MaxVisits {
			return &SchemaError{Reason: "the schema may evaluate one place of a document more often than is allowed, along different paths"}
		}
		n := s.parser.nodes[v.node]
		s.work += int64(len(n.dependencies))
		n.inPlace(func(sub int32) { s.stack = append(s.stack, visit{sub, v.times}) })
	}
	return nil
}

// descend enqueues the multisets one level deeper in the document. If a schema may or may not
// apply, it is counted.
func (s *visitSearch) descend() error {
	s.objects = s.objects[:0]
	s.arrays = s.arrays[:0]
	longestTuple := 0
	slices.Sort(s.here.nodes)
	for _, i := range s.here.nodes {
		n := s.parser.nodes[i]
		if n.looksIntoObjects() {
			s.objects = append(s.objects, i)
		}
		if n.looksIntoArrays() {
			s.arrays = append(s.arrays, i)
			longestTuple = max(longestTuple, len(n.tuple))
		}
		s.next.add(n.propertyNames, s.here.times[i])
	}
	if err := s.enqueue(); err != nil {
		return err
	}
	for index := range longestTuple + 1 {
		if err := s.element(index); err != nil {
			return err
		}
	}
	if !s.discriminates {
		return s.members()
	}
	common, groups, err := s.splitObjects()
	if err != nil {
		return err
	}
	all := s.objects
	for _, group := range groups {
		s.group = append(append(s.group[:0], common...), group...)
		s.objects = s.group
		if err := s.members(); err != nil {
			return err
		}
	}
	s.objects = all
	return nil
}

// members enqueues the multisets for the members of an object into which s.objects look.
func (s *visitSearch) members() error {
	s.round++
	for _, i := range s.objects {
		n := s.parser.nodes[i]
		for _, name := range n.names[:len(n.properties)] {
			if err := s.member(name); err != nil {
				return err
			}
		}
	}
	return s.otherMember()
}

// member enqueues the nodes for a member whose name is in a schema.
func (s *visitSearch) member(name string) error {
	hashing := int64(len(name) / 64)
	s.work += 10 + hashing
	if s.lastRound[name] == s.round {
		return nil
	}
	s.lastRound[name] = s.round
	for _, i := range s.objects {
		n := s.parser.nodes[i]
		times := s.here.times[i]
		s.work += 20 + hashing
		found := false
		if at := slot(n, name); at != none && int(at) < len(n.properties) {
			s.next.add(n.properties[at], times)
			found = true
		}
		for _, p := range n.patterns {
			s.work += int64(p.pattern.cost(len(name)))
			if s.work <= s.limit && s.matches(p.pattern, name) { // beyond the limit, enqueue fails
				s.next.add(p.schema, times)
				found = true
			}
		}
		if !found {
			s.next.add(n.otherMembers(), times)
		}
	}
	return s.enqueue()
}

func (s *visitSearch) matches(p *pattern, name string) bool {
	s.name = append(s.name[:0], name...)
	return s.matcher.match(p, s.name)
}

// otherMembers returns the schema that may apply to a member that n neither names nor matches, or none.
func (n *node) otherMembers() int32 {
	if n.additional != none {
		return n.additional
	}
	return n.unevaluatedProperties
}

// otherMember enqueues the nodes for a member whose name is in no schema. Such a name
// may match all patterns of a schema, or none, so that additionalProperties applies.
// Both cases are counted.
func (s *visitSearch) otherMember() error {
	for _, i := range s.objects {
		n := s.parser.nodes[i]
		s.work += 20 + 10*int64(len(n.patterns))
		for _, p := range n.patterns {
			s.next.add(p.schema, s.here.times[i])
		}
		s.next.add(n.otherMembers(), s.here.times[i])
	}
	return s.enqueue()
}

// element enqueues the nodes for the element at an index.
func (s *visitSearch) element(index int) error {
	for _, i := range s.arrays {
		n := s.parser.nodes[i]
		times := s.here.times[i]
		s.work += 20
		switch {
		case n.items != none:
			s.next.add(n.items, times)
		case index < len(n.tuple):
			s.next.add(n.tuple[index], times)
		case len(n.tuple) > 0 && n.additionalItems != none:
			s.next.add(n.additionalItems, times)
		default:
			s.next.add(n.unevaluatedItems, times)
		}
		s.next.add(n.contains, times)
	}
	return s.enqueue()
}

// A multiset says how often each node is evaluated for one value of a document. It is made for
// reuse: checkVisits can go through millions of them.
type multiset struct {
	times []int32 // by node
	nodes []int32 // those whose times are not 0
}

// A visit is an entry of a multiset.
type visit struct{ node, times int32 }

func newMultiset(nodes int) multiset { return multiset{times: make([]int32, nodes)} }

// add counts a node, unless it is none. times must be positive.
func (m *multiset) add(node, times int32) {
	if node == none {
		return
	}
	if m.times[node] == 0 {
		m.nodes = append(m.nodes, node)
	}
	m.times[node] += times
}

func (m *multiset) reset() {
	for _, n := range m.nodes {
		m.times[n] = 0
	}
	m.nodes = m.nodes[:0]
}

// appendKey appends an encoding that is the same for equal multisets.
func (m *multiset) appendKey(key []byte) []byte {
	slices.Sort(m.nodes)
	for _, n := range m.nodes {
		key = binary.BigEndian.AppendUint32(key, uint32(n))
		key = binary.BigEndian.AppendUint32(key, uint32(m.times[n]))
	}
	return key
}

// appendVisits appends the entries of the multiset that has a key.
func appendVisits(all []visit, key string) []visit {
	for ; key != ""; key = key[8:] {
		entry := []byte(key[:8])
		all = append(all, visit{int32(binary.BigEndian.Uint32(entry)), int32(binary.BigEndian.Uint32(entry[4:]))})
	}
	return all
}

// checkInPlace refuses two kinds of schemas: those that refer back to themselves for
// the same value, whose evaluation would never end, and those that nest too many
// schemas for the same value.
func (p *parser) checkInPlace() error {
	const (
		unseen = iota
		open
		done
	)
	state := make([]uint8, len(p.nodes))
	height := make([]int, len(p.nodes))
	type frame struct {
		node int32
		next []int32
	}
	for root := range p.nodes {
		if state[root] != unseen {
			continue
		}
		stack := []frame{{int32(root), p.inPlace(int32(root))}}
		state[root] = open
		for len(stack) > 0 {
			top := &stack[len(stack)-1]
			if len(top.next) > 0 {
				s := top.next[0]
				top.next = top.next[1:]
				switch state[s] {
				case open:
					return p.errorAt(p.nodes[s].place, "the schema refers to itself without a step into the document")
				case unseen:
					state[s] = open
					stack = append(stack, frame{s, p.inPlace(s)})
				}
				continue
			}
			n := top.node
			stack = stack[:len(stack)-1]
			state[n] = done
			for _, s := range p.inPlace(n) {
				height[n] = max(height[n], height[s]+1)
			}
			if height[n] > MaxInPlaceDepth {
				return p.errorAt(p.nodes[n].place, "too many schemas in each other at the same place of the document")
			}
		}
	}
	return nil
}

func (p *parser) inPlace(n int32) []int32 {
	var all []int32
	p.nodes[n].inPlace(func(s int32) { all = append(all, s) })
	return all
}
