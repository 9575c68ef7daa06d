package jsonschema

import (
	"encoding/binary"
	"slices"
)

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
