// Command hold keeps a file open until its standard input ends, as an engine would. It prints "open" when it has the file.
//
//	hold FILE               opens the file for reading
//	hold FILE FIRST REST    creates the file, writes FIRST at once, and writes REST at the end
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
)

func main() {
	if err := hold(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "hold:", err)
		os.Exit(1)
	}
}

func hold(args []string) error {
	open, writes := os.Open, len(args) == 3
	if writes {
		open = os.Create
	} else if len(args) != 1 {
		return errors.New("usage: hold FILE [FIRST REST]")
	}
	file, err := open(args[0])
	if err != nil {
		return err
	}
	if writes {
		fmt.Fprint(file, args[1])
	}
	fmt.Fprintln(os.Stdout, "open")
	_, err = io.Copy(io.Discard, os.Stdin)
	if writes {
		fmt.Fprint(file, args[2])
	}
	return errors.Join(err, file.Close())
}
