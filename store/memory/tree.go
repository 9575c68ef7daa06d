package memory

import (
	"bytes"
	"hash/maphash"
	"math"
	"sync/atomic"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/driver/kv"
)

// A tree is an ordered map. It never changes after its transaction has ended: the next one copies
// the nodes that it changes, and shares the others. Nil is the empty map. It is a treap: a node's
// weight, a hash of its key, is not less than the weights below it.
type tree struct {
	key, value  []byte
	weight      uint64
	left, right *tree
	version     version
}

// A version is the number of the transaction that has made a node.
type version uint64

// own returns a node that this transaction may change.
func (v version) own(t *tree) *tree {
	if t.version == v {
		return t
	}
	copied := *t
	copied.version = v
	return &copied
}

var seed = maphash.MakeSeed()

func (t *tree) get(key []byte) []byte {
	for t != nil {
		switch c := bytes.Compare(key, t.key); {
		case c < 0:
			t = t.left
		case c > 0:
			t = t.right
		default:
			return t.value
		}
	}
	return nil
}

func (v version) insert(t *tree, n *tree) *tree {
	if t == nil {
		return n
	}
	c := bytes.Compare(n.key, t.key)
	if c == 0 {
		n.left, n.right = t.left, t.right
		return n
	}
	if n.weight > t.weight {
		n.left, n.right = v.split(t, n.key)
		return n
	}
	changed := v.own(t)
	if c < 0 {
		changed.left = v.insert(t.left, n)
	} else {
		changed.right = v.insert(t.right, n)
	}
	return changed
}

// split returns the keys that are less than key, and the others.
func (v version) split(t *tree, key []byte) (less, rest *tree) {
	if t == nil {
		return nil, nil
	}
	changed := v.own(t)
	if bytes.Compare(t.key, key) < 0 {
		changed.right, rest = v.split(t.right, key)
		return changed, rest
	}
	less, changed.left = v.split(t.left, key)
	return less, changed
}

func (v version) remove(t *tree, key []byte) *tree {
	if t == nil {
		return nil
	}
	changed := v.own(t)
	switch c := bytes.Compare(key, t.key); {
	case c < 0:
		changed.left = v.remove(t.left, key)
	case c > 0:
		changed.right = v.remove(t.right, key)
	default:
		return v.join(t.left, t.right)
	}
	return changed
}

// join joins two trees. All keys of a are less than those of b.
func (v version) join(a, b *tree) *tree {
	if a == nil {
		return b
	}
	if b == nil {
		return a
	}
	if a.weight >= b.weight {
		changed := v.own(a)
		changed.right = v.join(a.right, b)
		return changed
	}
	changed := v.own(b)
	changed.left = v.join(a, b.left)
	return changed
}

// scan calls f for the keys of a range, until it returns false.
func (t *tree) scan(from, to []byte, descending bool, f func(key, value []byte) bool) bool {
	if t == nil {
		return true
	}
	low, high := bytes.Compare(t.key, from) >= 0, bytes.Compare(t.key, to) < 0
	first, last, before, after := t.left, t.right, low, high
	if descending {
		first, last, before, after = last, first, after, before
	}
	return (!before || first.scan(from, to, descending, f)) &&
		(!low || !high || f(t.key, t.value)) &&
		(!after || last.scan(from, to, descending, f))
}

// A state is a [kv.Store]: the tree as it was committed last.
type state struct {
	tree    atomic.Pointer[tree]
	version version // of the last transaction
}

func (s *state) View(read func(kv.Reader) error) error {
	return read(&transaction{tree: s.tree.Load()})
}

func (s *state) Update(write func(kv.Writer) error) error {
	s.version++
	t := &transaction{s.tree.Load(), s.version}
	if err := write(t); err != nil {
		return err
	}
	s.tree.Store(t.tree)
	return nil
}

// CanAbandon says that the next Update need not wait for one that will fail, because a transaction changes only its own
// copies of nodes. Package kv looks for this method.
func (*state) CanAbandon() bool { return true }

type transaction struct {
	tree    *tree
	version version
}

func (t *transaction) Get(key []byte) ([]byte, error) { return t.tree.get(key), nil }

func (t *transaction) Scan(from, to []byte, descending bool, f func(key, value []byte) bool) error {
	t.tree.scan(from, to, descending, f)
	return nil
}

func (t *transaction) Put(key, value []byte) error {
	t.tree = t.version.insert(t.tree, &tree{key: key, value: value, weight: maphash.Bytes(seed, key), version: t.version})
	return nil
}

func (t *transaction) Delete(key []byte) error {
	t.tree = t.version.remove(t.tree, key)
	return nil
}

// sampledNodes is how many nodes of a range are enough for an estimate.
const sampledNodes = 1000

// SizeOfRange returns the number of keys from one key until another, and their bytes with their values. Package kv looks for it.
//
// The weights are random, so the nodes above a weight are a fair sample. They are also the top of the tree, so a walk can stop at the
// first lighter one. It lowers that weight until the sample is large enough, or is the whole range.
func (t *transaction) SizeOfRange(from, to []byte) driver.Size {
	for shift := 32; ; shift -= 2 {
		var size driver.Size
		t.tree.addHeavy(&size, from, to, math.MaxUint64-math.MaxUint64>>shift)
		if shift == 0 {
			return size
		}
		if size.Rows >= sampledNodes {
			return driver.Size{Rows: size.Rows << shift, Bytes: size.Bytes << shift, RowsEstimated: true, BytesEstimated: true}
		}
	}
}

// addHeavy adds the nodes of a range that have at least this weight.
func (t *tree) addHeavy(size *driver.Size, from, to []byte, least uint64) {
	if t == nil || t.weight < least {
		return
	}
	isAfterFrom := bytes.Compare(t.key, from) >= 0
	isBeforeTo := bytes.Compare(t.key, to) < 0
	if isAfterFrom {
		t.left.addHeavy(size, from, to, least)
	}
	if isBeforeTo {
		t.right.addHeavy(size, from, to, least)
	}
	if isAfterFrom && isBeforeTo {
		size.Rows++
		size.Bytes += int64(len(t.key) + len(t.value))
	}
}
