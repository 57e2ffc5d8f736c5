// Tests of the dashboard's confirmations, forms and open pages, against three nodes. The last one kills two of them.

require('./confirmations.js');
require('./forms.js');
require('./open_pages.js');
