package sqlitedb

import (
	"context"
	sqldriver "database/sql/driver"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	lib "modernc.org/sqlite/lib"
)

// SQLite keeps no sizes of tables, and its table dbstat reads every page. So this file samples the b-trees, through the table
// sqlite_dbpage. A driver that was built without it has no sizes.
//
// A tree is read level by level from its root. Of each level it reads at most sampledPages, evenly spread over the children of the
// pages that it has read on the level above, and takes them for the whole level. So the cost grows only with the depth, the result is
// the same each time, and it is exact for a tree without a wider level.

var _ driver.Sizer = database{}

const (
	sampledPages = 64
	deepestTree  = 20 // SQLite takes a deeper one for corrupt
)

// errNoPages says that the pages can't be read, or are not as the file format describes them.
var errNoPages = errors.New("sqlite: the pages of a table can't be read")

// A btree holds a table or an index.
type btree struct {
	table   string // with the prefix
	isIndex bool
	root    uint32
}

// Sizes implements [driver.Sizer].
func (d database) Sizes(ctx context.Context, tables []*driver.Table) (sizes []driver.Size, err error) {
	err = d.s.read(ctx, func(s session) error {
		sizes, err = measureTables(ctx, s, d.s.texts.prefix, tables)
		if errors.Is(err, errNoPages) {
			sizes = slices.Repeat([]driver.Size{{Rows: inspect.Unknown, Bytes: inspect.Unknown}}, len(tables))
			return nil
		}
		return wrap(err, 0)
	})
	return sizes, err
}

func measureTables(ctx context.Context, s session, prefix string, tables []*driver.Table) ([]driver.Size, error) {
	trees, err := listTrees(ctx, s)
	if err != nil {
		return nil, err
	}
	first, err := readPage(ctx, s, 1)
	if err != nil {
		return nil, err
	}
	usable := len(first) - int(first[reservedBytesAt])
	sizes := make([]driver.Size, len(tables))
	for _, tree := range trees {
		i := slices.IndexFunc(tables, func(t *driver.Table) bool { return strings.EqualFold(prefix+t.Name, tree.table) })
		if i < 0 {
			continue
		}
		size, err := measureTree(ctx, s, tree.root, usable)
		if err != nil {
			return nil, err
		}
		sizes[i].Bytes += int64(math.Round(size.pages)) * int64(len(first))
		sizes[i].BytesEstimated = sizes[i].BytesEstimated || size.isEstimate
		if !tree.isIndex {
			sizes[i].Rows = int64(math.Round(size.entries))
			sizes[i].RowsEstimated = size.isEstimate
		}
	}
	return sizes, nil
}

func listTrees(ctx context.Context, s session) (trees []btree, err error) {
	err = s.query(ctx, "SELECT tbl_name, type, rootpage FROM main.sqlite_master WHERE rootpage > 0", nil, func(v []sqldriver.Value) error {
		table, _ := v[0].(string)
		root, _ := v[2].(int64)
		trees = append(trees, btree{table: table, isIndex: v[1] == "index", root: uint32(root)}) //nolint:gosec // page numbers have 32 bits
		return nil
	})
	return trees, err
}

type treeSize struct {
	pages, entries float64
	isEstimate     bool
}

func measureTree(ctx context.Context, s session, root uint32, usable int) (treeSize, error) {
	var size treeSize
	level := []uint32{root}
	weight := 1.0 // for how many pages each one of level stands
	for range deepestTree {
		count := min(len(level), sampledPages)
		weight *= float64(len(level)) / float64(count)
		size.isEstimate = size.isEstimate || count < len(level)
		var next []uint32
		for i := range count {
			page, err := readPage(ctx, s, level[(2*i+1)*len(level)/(2*count)])
			if err != nil {
				return treeSize{}, err
			}
			node, isValid := parseNode(page, usable)
			if !isValid {
				return treeSize{}, errNoPages
			}
			size.pages += weight * float64(1+node.overflowPages)
			size.entries += weight * float64(node.entries)
			next = append(next, node.children...)
		}
		if len(next) == 0 {
			return size, nil
		}
		level = next
	}
	return treeSize{}, errNoPages
}

func readPage(ctx context.Context, s session, number uint32) (page []byte, err error) {
	err = s.query(ctx, "SELECT data FROM sqlite_dbpage WHERE pgno = ?", []any{int64(number)}, func(v []sqldriver.Value) error {
		page, _ = v[0].([]byte)
		return nil
	})
	isRefused := code(err) == lib.SQLITE_ERROR || code(err) == lib.SQLITE_AUTH
	if isRefused || err == nil && len(page) < smallestPage {
		return nil, errNoPages
	}
	return page, err
}

// The functions below read the pages of b-trees, as https://www.sqlite.org/fileformat2.html describes them.

const (
	smallestPage    = 512
	reservedBytesAt = 20 // in the file's header: how many bytes at the end of each page are not SQLite's
)

// The types of pages. A table WITHOUT ROWID is stored like an index.
const (
	indexInterior = 2
	tableInterior = 5
	indexLeaf     = 10
	tableLeaf     = 13
)

// A node is what one page tells about the size of its tree.
type node struct {
	children      []uint32
	entries       int
	overflowPages int64 // that hold the rest of its long entries
}

// parseNode reads any page but the file's first. usable is its size without the reserved bytes.
func parseNode(page []byte, usable int) (n node, isValid bool) {
	kind := page[0]
	cells := int(binary.BigEndian.Uint16(page[3:]))
	isInterior := kind == indexInterior || kind == tableInterior
	header := 8
	if isInterior {
		header = 12
	}
	if !isInterior && kind != indexLeaf && kind != tableLeaf || header+2*cells > len(page) {
		return node{}, false
	}
	for i := range cells {
		at := int(binary.BigEndian.Uint16(page[header+2*i:]))
		if at+4 > len(page) { // no cell is shorter
			return node{}, false
		}
		if isInterior {
			n.children = append(n.children, binary.BigEndian.Uint32(page[at:]))
			at += 4
		}
		if kind != tableInterior { // its cells only guide a search
			n.entries++
			n.overflowPages += countOverflowPages(readVarint(page[at:]), int64(usable), kind == tableLeaf)
		}
	}
	if isInterior {
		n.children = append(n.children, binary.BigEndian.Uint32(page[8:]))
	}
	return n, true
}

// readVarint reads the length of a payload, which never needs the ninth byte.
func readVarint(b []byte) (v int64) {
	for _, c := range b[:min(len(b), 8)] {
		v = v<<7 | int64(c&0x7f)
		if c < 0x80 {
			break
		}
	}
	return v
}

// countOverflowPages returns how many more pages a payload of this length takes.
func countOverflowPages(payload, usable int64, isTableLeaf bool) int64 {
	mostLocal := (usable-12)*64/255 - 23
	if isTableLeaf {
		mostLocal = usable - 35
	}
	if payload <= mostLocal {
		return 0
	}
	leastLocal := (usable-12)*32/255 - 23
	perPage := usable - 4
	pages := (payload - leastLocal) / perPage
	if rest := (payload - leastLocal) % perPage; leastLocal+rest > mostLocal {
		pages++
	}
	return pages
}
