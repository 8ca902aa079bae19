# shellcheck shell=bash

has_all_rows() { chronik table describe clicks | grep -E '^Rows +3$'; }
