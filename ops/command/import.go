package command

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"os"
	"regexp"

	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
)

// standardInput is the name of the input as a file.
const standardInput = "-"

var (
	hasExportExtension = regexp.MustCompile(`(?i)\.(jsonl|ndjson|json)(\.gz)?$`).MatchString
	gzipMagic          = []byte{0x1f, 0x8b}
)

// isExport reports whether an argument is the file to import, and not the database. A file that is empty or missing can become a
// database, unless its name says otherwise.
func (c *call) isExport(arg string) bool {
	if arg == standardInput {
		return true
	}
	info, err := os.Stat(arg)
	if err != nil || info.Mode().IsRegular() && info.Size() == 0 {
		return hasExportExtension(arg) && !connstring.Is(arg)
	}
	return !info.IsDir() && !c.names.IsFile(arg) // a pipe is an export, too
}

func importAll(ctx context.Context, c *call) (_ bool, err error) {
	if err := c.checkNewDatabase(); err != nil {
		return false, err
	}
	in := c.in
	if len(c.args) > 0 && c.args[0] != standardInput {
		if connstring.Is(c.args[0]) && !exists(c.args[0]) {
			return false, c.misused("the database comes first, and then the file")
		}
		file, err := os.Open(c.args[0]) // before the database, so that a wrong path creates nothing
		if err != nil {
			return false, err
		}
		defer func() { _ = file.Close() }() // it was only read
		in = file
	}
	if file, ok := in.(*os.File); ok && isRegular(file) && !c.dryRun {
		in = &exportFile{file: file, open: c.openExport}
	} else if in, err = c.openExport(in); err != nil {
		return false, err
	}
	if c.dryRun {
		if err := engine.Import(ctx, memory.New().Store, in); err != nil {
			return false, err
		}
		return false, c.printResult("the export is complete; nothing was imported", result{Result: "imported", DryRun: true})
	}
	db, err := c.open(ctx, Create)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	target, err := c.engineToFill(ctx, db)
	if err != nil {
		return false, err
	}
	if err := engine.Import(ctx, target, in); err != nil || !c.json {
		return false, err
	}
	return false, c.printJSON(result{Result: "imported"})
}

// openExport returns the content of r, and prints how much of it was read.
func (c *call) openExport(r io.Reader) (io.Reader, error) {
	content, err := decompressed(r)
	if err != nil {
		return nil, err
	}
	return &meter{Reader: content, progress: c.progress()}, nil
}

func isRegular(file *os.File) bool {
	info, err := file.Stat()
	return err == nil && info.Mode().IsRegular()
}

// An exportFile lets [engine.Import] read a file twice, also one that is compressed.
type exportFile struct {
	file    *os.File
	open    func(io.Reader) (io.Reader, error)
	content io.Reader // nil until the first Read after a Seek
}

// Read implements [io.Reader].
func (f *exportFile) Read(b []byte) (int, error) {
	if f.content == nil {
		content, err := f.open(f.file)
		if err != nil {
			return 0, err
		}
		f.content = content
	}
	return f.content.Read(b)
}

// Seek implements [io.Seeker]. Positions are those of the file, so only the one at which the export begins is of use.
func (f *exportFile) Seek(offset int64, whence int) (int64, error) {
	f.content = nil
	return f.file.Seek(offset, whence)
}

// decompressed returns the content of r, which can be compressed with gzip.
func decompressed(r io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(r)
	first, err := buffered.Peek(len(gzipMagic))
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case bytes.Equal(first, gzipMagic):
		return gzip.NewReader(buffered)
	}
	return buffered, nil
}
