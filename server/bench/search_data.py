"""The texts and the embeddings for search.py. The texts come from Debian packages, which `.ci/install benchmarks` unpacks."""

import gzip
import os
import random
import re
import subprocess
import sys
from pathlib import Path

import numpy

TOOLS = Path(os.environ.get("STEADFAST_TOOLS", Path(__file__).resolve().parents[2] / "target" / "tools"))
TEXTS = TOOLS / "texts" / "usr" / "share"
QUERIES = 1000
# For each model: its repository on Hugging Face, and the prefix that it expects before a text.
MODELS = {"minilm": ("sentence-transformers/all-MiniLM-L6-v2", ""), "e5": ("intfloat/e5-small-v2", "query: ")}


def passages(count):
    """Cuts two English dictionaries into `count` passages with the same number of words."""
    text = "".join(gzip.open(TEXTS / "dictd" / f"{name}.dict.dz", "rt", errors="ignore").read() for name in ("gcide", "wn"))
    words = text.replace("\\", " ").split()  # in RediSearch, a backslash joins words
    length = len(words) // count
    return [" ".join(words[number * length : (number + 1) * length]) for number in range(count)]


def definitions():
    """Returns the distinct definitions of WordNet, about 116,000 short texts, in a fixed random order."""
    lines = (line for path in (TEXTS / "wordnet").glob("data.*") for line in path.read_text(errors="ignore").splitlines())
    texts = sorted({line.partition("| ")[2].partition('; "')[0].strip() for line in lines if "| " in line})
    random.Random(1).shuffle(texts)
    return texts


def questions(count, stop_words):
    """Returns lists of nine distinct words, each from one real sentence."""
    lists = (list(dict.fromkeys(word for word in re.findall("[a-z]+", text.lower()) if word not in stop_words)) for text in definitions())
    return [words for words in lists if len(words) == 9][:count]


def embeddings(model, count):
    """Returns `count` normalized embeddings of short texts, and QUERIES more. They are computed once, which takes minutes."""
    cache = TOOLS / f"embeddings-{model}-{count}.npy"
    if not cache.exists():
        # PyTorch has its own environment, because its build on PyPI needs gigabytes of GPU libraries.
        subprocess.run([TOOLS / "embedding" / "bin" / "python", __file__, model, str(count + QUERIES), cache], check=True)
    matrix = numpy.load(cache)
    return matrix[:count], matrix[count:]


def synthetic(sample, count):
    """Returns `count` normalized random vectors with the mean and the covariance of `sample`, and QUERIES more."""
    values, axes = numpy.linalg.eigh(numpy.cov(sample, rowvar=False))
    transform = (axes * numpy.sqrt(values.clip(0))).T.astype(numpy.float32)
    matrix = numpy.random.default_rng(1).standard_normal((count + QUERIES, len(values)), numpy.float32) @ transform
    matrix += sample.mean(axis=0)
    matrix /= numpy.linalg.norm(matrix, axis=1, keepdims=True)
    return matrix[:count], matrix[count:]


if __name__ == "__main__":
    from sentence_transformers import SentenceTransformer

    (repository, prefix), texts = MODELS[sys.argv[1]], definitions()[: int(sys.argv[2])]
    numpy.save(sys.argv[3], SentenceTransformer(repository).encode(texts, prompt=prefix, normalize_embeddings=True))
