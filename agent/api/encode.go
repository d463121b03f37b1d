package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// ErrNotUTF8 means that a text in a request is not UTF-8, so it was not sent.
var ErrNotUTF8 = errors.New("the input is not valid UTF-8: correct it, or set the terminal to UTF-8")

// encodeRequest returns the JSON of a request's body.
func encodeRequest(in any) ([]byte, error) {
	b, err := json.Marshal(in)
	if err != nil {
		return nil, fmt.Errorf("encode request: %w", err)
	}

	// Marshal replaces invalid bytes with U+FFFD, and its output does not show whether it did.
	if hasInvalidText(reflect.ValueOf(in)) {
		return nil, ErrNotUTF8
	}
	return b, nil
}

// hasInvalidText reports whether any string that json.Marshal encodes for v is not UTF-8.
func hasInvalidText(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.String:
		return !utf8.ValidString(v.String())

	case reflect.Pointer, reflect.Interface:
		return hasInvalidText(v.Elem())

	case reflect.Slice, reflect.Array, reflect.Map:
		if v.Type().Elem().Kind() == reflect.Uint8 && v.Kind() != reflect.Map {
			return false // Bytes are no text, and there can be many.
		}
		for key, element := range v.Seq2() {
			if hasInvalidText(key) || hasInvalidText(element) {
				return true
			}
		}

	case reflect.Struct:
		for field, value := range v.Fields() {
			isVisible := field.IsExported() || field.Anonymous
			isEncoded := isVisible && field.Tag.Get("json") != "-"
			if isEncoded && hasInvalidText(value) {
				return true
			}
		}
	}
	return false
}
