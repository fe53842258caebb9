"""Build an sdist of the current directory into a folder."""

import sys

from setuptools import build_meta

build_meta.build_sdist(sys.argv[1])
